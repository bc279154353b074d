"""The two phases of a Raft simulation.

The safety phase injects faults and checks invariants after every event. The liveness phase heals one quorum (the core)
and leaves everything else broken. Within a time limit, the core must converge on one leader, configuration and state,
serve new requests and drain its queues. Permanent faults matter because transient ones never expose the livelock of an
asymmetric partition.
"""

from __future__ import annotations

import traceback
from typing import Final

from attrs import frozen

from graft.raft.records import Configuration
from graft.sim.rng import stream
from graft.sim.trace import Record
from tests.simulators.raft.chaos import inject
from tests.simulators.raft.chaos.regions import prefer_region
from tests.simulators.raft.checks.invariants import Violation
from tests.simulators.raft.clients import SimulatedClient
from tests.simulators.raft.faults import SimulationPlan
from tests.simulators.raft.linearizability import Verdict, check
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.recovery_check import check_catch_up, check_recovery
from tests.simulators.raft.world import World

LIVENESS_TIMEOUTS: Final = 300  # election timeouts allowed for recovery
TOO_BUSY: Final = 100_000  # more events than this indicate a livelock
STABLE_TIMEOUTS: Final = 4  # election timeouts for which the leader must then be stable


@frozen
class Result:
    """The result of a run. `rule` names the violated invariant, or is empty."""

    plan: SimulationPlan
    rule: str
    text: str
    events: int
    trace_hash: str
    fired: dict[str, int]
    virtual_us: int
    records: tuple[Record, ...] = ()

    @property
    def ok(self) -> bool:
        return not self.rule


def run(plan: SimulationPlan, *, keep_trace: int | None = 0) -> Result:
    """Run a plan until it finishes or violates an invariant, retaining the last `keep_trace` records."""
    world = World(plan, keep_trace)
    rule = text = ""
    try:
        _run(world)
    except Violation as violation:
        rule, text = violation.rule, violation.text
    except Exception:  # raised by the core, the replica or the store's consistency checks
        rule, text = "crash", traceback.format_exc()
    context = world.context
    digest, records = context.trace.hexdigest(), tuple(context.trace.records())
    return Result(plan, rule, text, context.events, digest, dict(world.fired), world.heap.now_us, records)


def _run(world: World) -> None:
    plan, heap = world.plan, world.heap
    clients = [SimulatedClient(world, number, world.history) for number in range(1, plan.clients + 1)]
    for client in clients:
        client.think()
    world.operator.start()
    if plan.preferred:
        prefer_region(world)
    for fault in plan.faults:
        heap.at(fault.delay_us, inject, world, fault)
    while heap.now_us < plan.safety_us and world.context.events < plan.max_events:
        if not heap.step():
            raise Violation("liveness", "no events remain")
    _heal(world)
    _settle(world, clients)
    check_recovery(world)
    _settle_again(world)
    if plan.bandwidth:
        check_catch_up(world)
        _settle_again(world)
    _check_history(world, clients)


# Healing


def _heal(world: World) -> None:
    """Choose a quorum of every configuration and heal it. Leave all other members as they are."""
    context = world.context
    context.healing = True
    world.operator.working = False
    context.core = _choose_core(world)
    world.note("heal", *context.core)
    world.network.heal_all(context.core)
    for member in world.members.values():
        member.disk.faults.full = False
    for id in context.core:
        world.members[id].heal()


def _choose_core(world: World) -> list[str]:
    """Choose the members to heal. Without check-quorum an isolated leader never steps down, so heal them all.

    The catch-up check also heals them all, since it needs a quorum without its slow follower.
    """
    rng = stream(world.plan.seed, "core")
    skip_rate = 700 if world.plan.check_quorum and world.plan.pre_vote and not world.plan.bandwidth else 0
    survivors = world.ledger.promises.keys() - world.ledger.lost
    core = [id for id in sorted(world.members) if world.members[id].identity in survivors]
    for id in rng.sample(core, len(core)):
        rest = [other for other in core if other != id]
        if rng.chance(skip_rate) and _is_enough(world, rest):
            core = rest
    return core


def _is_enough(world: World, core: list[str]) -> bool:
    """Return whether the core has a majority of every voter set, and can repair its corrupt entries."""
    intact = {world.members[id].identity for id in core} - world.ledger.lost
    for voters in world.context.voter_sets():
        if 2 * sum(identity in intact for identity in voters) <= len(voters):
            return False
    damaged = {index for id in core for index in world.members[id].image.corrupt}
    return not damaged or len(core) == len(world.members)


# Settling


def _settle(world: World, clients: list[SimulatedClient]) -> None:
    """Run until the core is healthy. Raises Violation if that takes too long."""
    plan, heap = world.plan, world.heap
    for client in clients:
        client.limit = 0
    probes = [SimulatedClient(world, number, world.history, limit=4) for number in (901, 902)]
    for probe in probes:
        probe.send_request()
    end = heap.now_us + int(LIVENESS_TIMEOUTS * plan.election_seconds * 1_000_000)
    stable_us = int(STABLE_TIMEOUTS * plan.election_seconds * 1_000_000)
    leadership, since = (0, ""), heap.now_us
    while True:
        heap.run_until(heap.now_us + 20_000)
        problem = _problem(world, probes)
        leader = world.leader()
        current = (0, "") if leader is None else (leader.watch.term, leader.id)
        if current != leadership:
            leadership, since = current, heap.now_us
        if not problem:
            # Require a stable leader, unless it is outside the core and still faulty, or check-quorum is off and
            # removed members can disrupt it (section 6 of the Raft paper).
            is_stable = heap.now_us - since >= stable_us
            if is_stable or leadership[1] not in world.context.core or not plan.check_quorum:
                return
            problem = f"leadership is unstable, currently {leadership[1]} in term {leadership[0]}"
        _check_deadline(world, end, problem)


def _settle_again(world: World) -> None:
    """Run until the cluster is idle after the throughput check. Raises `Violation` on timeout."""
    end = world.heap.now_us + int(LIVENESS_TIMEOUTS * world.plan.election_seconds * 1_000_000)
    while problem := _problem(world, []):
        world.heap.run_until(world.heap.now_us + 20_000)
        _check_deadline(world, end, f"after a burst of requests: {problem}")


def _check_deadline(world: World, end_us: int, problem: str) -> None:
    events = world.context.events
    if world.heap.now_us >= end_us or events > TOO_BUSY:
        text = f"{LIVENESS_TIMEOUTS} election timeouts" if world.heap.now_us >= end_us else f"{events} events"
        raise Violation("liveness", f"after {text}: {problem}")


def _problem(world: World, probes: list[SimulatedClient]) -> str:
    """Describe what is still unhealthy, or return ""."""
    for probe in probes:
        if probe.done < 4:
            return f"client {probe.number} completed only {probe.done} requests"
    leader = world.leader()
    if leader is None:
        return "there is no leader"
    index, configuration = leader.watch.configurations[-1]
    if configuration.joint or index > leader.watch.commit:
        return f"the membership change at {index} does not finish"
    voters = {(m.id, m.incarnation) for m in configuration.members}
    for member in (world.members[id] for id in world.context.core):
        # A working leader outside the core may be permanently cut off from a core member.
        if member.identity in voters and world.network.is_connected(leader.id, member.id):
            problem = member.describe_lag(leader) or member.oracles.budgets.describe_leaks()
            if problem:
                return problem
    return _unpromoted(world, leader, configuration)


def _unpromoted(world: World, leader: SimulatedMember, configuration: Configuration) -> str:
    """Describe a healthy learner that should have been promoted, or return ""."""
    core = set(world.context.core)
    for server in configuration.members:
        member = world.members[server.id]
        is_healthy = member.alive and member.incarnation == server.incarnation and {member.id, leader.id} <= core
        if server.role == "learner" and is_healthy:
            return f"{server.id} is still a learner"
    return ""


# Final checks


def _check_history(world: World, clients: list[SimulatedClient]) -> None:
    leader = world.leader()
    assert leader is not None
    missing = world.acknowledged_ids - leader.process.registers.applied_ids()
    if missing:
        raise Violation("durability", f"acknowledged writes were lost: {sorted(missing)}")
    for client in clients:
        client.close()
    report = check(world.history)
    if report.verdict is Verdict.VIOLATION:
        raise Violation("linearizability", str(report))
    if report.verdict is Verdict.UNDECIDED:
        world.fired["undecided"] += 1
