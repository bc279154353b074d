"""A check that a healed cluster is as fast as a fresh one.

Leaked flow-control budget shows only in throughput. So the leader and a healed follower receive the largest burst that
the plan's limits allow. No request may be rejected as overloaded, and the burst must not take much longer than on a
fresh cluster with the same settings.

If the plan limits bandwidth, a follower must also receive large entries in about the time that their bytes need.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Final

from attrs import evolve

from graft.raft.log import OVERHEAD_BYTES
from graft.raft.messages import AppendEntries, Message
from graft.sim.network import RELIABLE, ROUND_TRIP_US
from tests.simulators.raft.checks.invariants import Violation
from tests.simulators.raft.faults import SECOND, SimulationPlan
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.registers import RegisterCommand
from tests.simulators.raft.service import ClientResponse
from tests.simulators.raft.world import World

WRITES, READS = 16, 8
TRIES: Final = 20  # reordering occasionally costs a heartbeat interval, whereas a leak always does
MAX_SLOWDOWN: Final = 4  # allowed slowdown factor, as sync and apply times are random
TIMEOUT_US: Final = 5_000_000
LARGE_WRITES, LARGE_BYTES = 10, 200_000


class Burst:
    """A burst of concurrent requests. `refused` records any rejection that is not due to a leader change."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.open = 0
        self.refused = ""
        self.deposed = False
        self.took_us = 0

    def run(self, leader: SimulatedMember, follower: SimulatedMember | None) -> None:
        world, start_us = self.world, self.world.now()
        for data in self._writes():
            leader.service.write(data, self._track_request())
        needed = world.ledger.acknowledged
        for member in (leader, follower):
            if member is not None:  # a follower's read may also use a slot on the leader
                for number in range(min(READS, world.plan.pending_reads // 2)):
                    member.service.read(f"d{number}", needed, False, self._track_request())
        while self.open and world.now() < start_us + TIMEOUT_US:
            if not world.heap.step():
                break
        if self.open and not self.deposed:
            self.refused = self.refused or f"{self.open} requests got no response"
        self.took_us = world.now() - start_us

    def _writes(self) -> list[bytes]:
        """Return as many writes as fit the leader's uncommitted limit."""
        ids = [f"drill{self.number}.{i}" for i in range(WRITES)]
        data = [RegisterCommand(id, "write", f"d{i % READS}", i).encode() for i, id in enumerate(ids)]
        capacity = self.world.plan.uncommitted_bytes // (max(map(len, data)) + OVERHEAD_BYTES)
        return data[: max(1, capacity)]

    def _track_request(self) -> Callable[[ClientResponse], None]:
        self.open += 1

        def answered(response: ClientResponse) -> None:
            self.open -= 1
            if response.reason in ("overloaded", "transferring", "too_large"):
                self.refused = response.reason
            elif response.outcome != "done":
                self.deposed = True

        return answered


def check_recovery(world: World) -> None:
    """Raise `Violation` if the cluster rejects a burst within its limits, or serves it slowly."""
    best_us, text = 0, ""
    for number in range(TRIES):
        leader = world.leader()
        if leader is None or not _is_undisturbed(world, leader):
            return
        burst = Burst(world, number)
        burst.run(leader, _follower(world, leader))
        if burst.refused:
            raise Violation("throughput", f"the idle leader {leader.identity} failed a burst: {burst.refused}")
        if burst.deposed:
            continue
        best_us = min(best_us or burst.took_us, burst.took_us)
        if best_us <= _always_allowed_us(world.plan) or best_us <= _allowed_us(world.plan, leader):
            world.fired["reached.drill"] += 1
            _check_lease_reads(world, leader)
            return
        allowed_us = _allowed_us(world.plan, leader)
        text = f"a burst took {best_us} us at {leader.identity}, expected at most {allowed_us}"
    if text:
        raise Violation("throughput", text)


def check_catch_up(world: World) -> None:
    """Raise `Violation` if a follower behind a slow link needs much longer for large entries than their bytes do."""
    leader = world.leader()
    if leader is None or not _is_undisturbed(world, leader) or (follower := _follower(world, leader)) is None:
        return
    voters = [member.id for member in leader.watch.configuration.members if member.role == "voter"]
    if 2 * sum(id in world.context.core and id != follower.id for id in voters) <= len(voters):
        return  # heartbeats queue behind the entries, so the leader needs a quorum without this follower
    world.network.limit_bandwidth((leader.id, follower.id), world.plan.bandwidth, _wire_bytes)
    allowed_us = LARGE_WRITES * LARGE_BYTES * SECOND // world.plan.bandwidth * 5 // 4 + 2 * SECOND
    end_us = world.now() + allowed_us
    for number in range(LARGE_WRITES):
        # Parsing a number skips the tabs, so they enlarge the entry but not the state.
        data = RegisterCommand(f"large{number}", "cas", "d0", 0, 0).encode().ljust(LARGE_BYTES, b"\t")
        leader.service.write(data, lambda response: None)
        world.heap.run_until(world.now() + 50_000)
    while lag := follower.describe_lag(leader):
        if world.now() > end_us:
            raise Violation("throughput", f"after {allowed_us} us behind a slow link, {lag}")
        world.heap.run_until(world.now() + 20_000)
    world.fired["reached.slow_link"] += 1


def _wire_bytes(message: Message) -> int:
    entries = message.entries if isinstance(message, AppendEntries) else ()
    return OVERHEAD_BYTES + sum(OVERHEAD_BYTES + len(entry.data) for entry in entries)


def _check_lease_reads(world: World, leader: SimulatedMember) -> None:
    """Check that a stable leader serves lease reads, unless it gave up its lease for a transfer."""
    if not world.plan.lease_reads or leader.oracles.leases.is_disabled or not leader.leading:
        return
    if leader.process.replica.applied < leader.watch.commit:
        return  # the read would have to wait
    before = leader.service.leased
    leader.service.read("d0", world.ledger.acknowledged, True, lambda response: None)
    if leader.service.leased == before:
        raise Violation("S23", f"the stable leader {leader.identity} does not serve lease reads")


def _is_undisturbed(world: World, leader: SimulatedMember) -> bool:
    """Return whether the leader has a healed quorum, no pending promotion, and protection from removed members."""
    configuration, core = leader.watch.configuration, world.context.core
    settled = not configuration.joint and all(member.role != "learner" for member in configuration.members)
    healed = [member.id in core for member in configuration.members if member.role == "voter"]
    has_quorum = 2 * sum(healed) > len(healed)  # a pending change may have added a voter after healing
    return settled and has_quorum and leader.id in core and world.plan.check_quorum and world.plan.pre_vote


def _follower(world: World, leader: SimulatedMember) -> SimulatedMember | None:
    """Return a healed voter other than the leader, ignoring machines whose disks were replaced."""
    for voter in leader.watch.configuration.members:
        member = world.members[voter.id]
        is_voter = voter.role == "voter" and (voter.id, voter.incarnation) == member.identity
        if is_voter and member.alive and member is not leader and member.id in world.context.core:
            return member
    return None


def _always_allowed_us(plan: SimulationPlan) -> int:
    """Return a fixed allowance, which saves simulating a fresh cluster for most bursts."""
    return 12 * plan.disk_us + 2 * plan.apply_us + 10_000 + (3 * ROUND_TRIP_US if plan.regions else 0)


def _allowed_us(plan: SimulationPlan, leader: SimulatedMember) -> int:
    members = leader.watch.configuration.members
    voters = sum(member.role == "voter" for member in members)
    fresh = evolve(
        plan,
        seed=0,
        voters=voters,
        learners=len(members) - voters,
        spares=0,
        standbys=0,
        regions="",
        clients=0,
        faults=(),
        rates=RELIABLE,
        torn=0,
        skew_us=0,
        drift_ppm=0,
        snapshot_fails=0,
        lost_replies=0,
        duplicated=0,
        echoes=0,
        programs="2",
        buggify=0,
        points=(),
        keys=1,
        think_us=0,
        patience_us=0,
    )
    return MAX_SLOWDOWN * _fresh_us(fresh) + _always_allowed_us(plan)


@lru_cache(maxsize=4096)
def _fresh_us(plan: SimulationPlan) -> int:
    """Measure the burst on a fresh cluster."""
    world = World(plan)
    leader = world.elect()
    burst = Burst(world, 0)
    burst.run(leader, _follower(world, leader))
    assert not burst.refused, burst.refused
    return burst.took_us
