"""Faults that affect a whole region, and the leader's move to its preferred one."""

from __future__ import annotations

from functools import partial

from graft.engine.records import Member
from graft.member.cluster.failover import Done, Participant, Swap
from graft.member.cluster.leader_region import LeaderPreference
from graft.raft import events as ev
from graft.sim.faults import Fault, Undo
from graft.sim.flow.regions import POLL_US, PlannedFailover
from graft.sim.network import both_ways
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, count_responses
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World


def _target(world: World, fault: Fault) -> str:
    regions = sorted(set(world.regions.values()))
    return regions[fault.seed % len(regions)]


def _members_in(world: World, region: str) -> list[SimulatedMember]:
    return [world.members[id] for id, other in world.regions.items() if other == region]


def _outage(world: World, fault: Fault, rng: SplitMix) -> None:
    world.fired[fault.kind] += 1
    for member in _members_in(world, _target(world, fault)):
        member.crash()
        member.restart_after(fault.for_us)


def _isolate(world: World, fault: Fault, rng: SplitMix) -> Undo:
    inside = [member.id for member in _members_in(world, _target(world, fault))]
    pairs = both_ways(inside, [id for id in world.members if id not in inside])
    world.fired[fault.kind] += 1
    world.network.cut(pairs)
    return lambda: world.network.heal(pairs)


def _loss(world: World, fault: Fault, rng: SplitMix) -> None:
    _destroy(world, _target(world, fault))


def _destroy(world: World, region: str) -> None:
    """Destroy a region with its disks. The liveness and history checks must then pass without it."""
    world.fired["region.loss"] += 1
    world.note("region lost", region)
    for member in _members_in(world, region):
        world.fired["reached.leader_region_lost"] += member.leading
        member.crash()
        world.ledger.lost_disk(member.identity)


def _failover(world: World, fault: Fault, rng: SplitMix) -> None:
    """Fail over to the standby region, then either destroy the old primary or fail back."""
    primary, standby = world.plan.regions[0], world.plan.regions[-1]
    _poll_failover(world, PlannedFailover([standby]), primary, rng)


def _poll_failover(world: World, failover: PlannedFailover, source: str, rng: SplitMix) -> None:
    if world.healing:
        return  # an abandoned failover must leave a working cluster too
    leader = world.leader()
    if leader is not None and leader.watch.commit == len(world.ledger.committed) - 1:  # a linearizable read
        match failover.poll(leader.process.raft.status(), _participants(world, leader)):
            case Swap(changes):
                world.operator.request(leader, changes)
            case Done():
                world.fired["region.failover"] += 1
                if rng.chance(500):
                    _destroy(world, source)
                    return
                failover, (source,) = PlannedFailover([source]), failover.regions
    world.heap.after(rng.exponential(POLL_US), _poll_failover, world, failover, source, rng)


def _participants(world: World, leader: SimulatedMember) -> list[Participant]:
    index, configuration = leader.watch.configurations[-1]
    is_settled = not configuration.joint and index <= leader.watch.commit
    return [Participant(peer.id, peer.role, world.regions[peer.id], is_settled) for peer in configuration.members]


def prefer_region(world: World) -> None:
    """Let every leader apply the plan's region preference until the liveness phase."""
    plan = world.plan
    records = {id: Member(id=id, region=region, leader_region=plan.preferred) for id, region in world.regions.items()}
    preferences = {id: LeaderPreference(plan.election_seconds) for id in records}

    def poll() -> None:
        if world.healing:
            return
        for leader in world.leaders():
            if target := preferences[leader.id].poll(leader.process.raft.status(), records, world.now() / 1e6):
                leader.request(partial(ev.TransferRequested, target=target), count_responses(world, "preference"))
        world.heap.after(int(plan.election_seconds * 1e6), poll)

    poll()


INJECTORS: dict[str, RaftInjector] = {
    "region.outage": _outage,
    "region.isolate": _isolate,
    "region.loss": _loss,
    "region.failover": _failover,
}
