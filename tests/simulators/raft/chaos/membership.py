"""Membership changes, leadership transfers and log compaction."""

from __future__ import annotations

from graft.raft import events as ev
from graft.raft.events import MembershipChange
from graft.sim.faults import Fault, Undo
from graft.sim.network import both_ways
from graft.sim.rng import SplitMix
from tests.simulators.raft.chaos.common import RaftInjector, count_responses, cut_off, pick_victim
from tests.simulators.raft.member import SimulatedMember
from tests.simulators.raft.world import World


def _spare(world: World) -> SimulatedMember | None:
    """Return a machine that is in no configuration, so that its disk can be replaced."""
    configured = {id for c in world.context.configurations() for id in (m.id for m in (*c.members, *c.outgoing))}
    for id in sorted(world.members):
        member = world.members[id]
        if id not in configured and not member.returning:
            return member
    return None


def _start_spare(world: World, member: SimulatedMember) -> None:
    """Start `member`, under an identity that the cluster has not removed."""
    if member.image.starts:
        member.crash()
        world.ledger.lost_disk(member.identity)
        member.renew()
    if not member.alive:
        member.start()


def _grow(world: World, fault: Fault, rng: SplitMix) -> None:
    spare = _spare(world)
    if spare is not None:
        _start_spare(world, spare)
        role = rng.choice(("voter", "voter", "executor"))
        world.fired["membership.grow"] += 1
        world.operator.enqueue(MembershipChange("add", spare.id, spare.incarnation, role))


def _pick_member(world: World, rng: SplitMix) -> str | None:
    leader = world.leader()
    return None if leader is None else rng.choice([m.id for m in leader.watch.configuration.members])


def _remove_or_demote(world: World, fault: Fault, rng: SplitMix) -> None:
    leaver = _pick_member(world, rng)
    if leaver is not None:
        world.fired[fault.kind] += 1
        world.operator.enqueue(MembershipChange("demote" if fault.kind == "membership.demote" else "remove", leaver))


def _replace(world: World, fault: Fault, rng: SplitMix) -> None:
    """Add and remove a member in one joint change."""
    spare, leaver = _spare(world), _pick_member(world, rng)
    if spare is not None and leaver is not None:
        _start_spare(world, spare)
        world.fired["membership.replace"] += 1
        world.operator.enqueue(MembershipChange("add", spare.id, spare.incarnation), MembershipChange("remove", leaver))


def _remove_leader(world: World, fault: Fault, rng: SplitMix) -> None:
    leader = world.leader()
    if leader is not None:
        world.fired["membership.remove_leader"] += 1
        world.operator.enqueue(MembershipChange("remove", leader.id))


def _remove_partitioned(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    leaver = _pick_member(world, rng)
    if leaver is None:
        return None
    pairs = both_ways([leaver], [m for m in sorted(world.members) if m != leaver])
    world.network.cut(pairs)
    world.fired["membership.remove_partitioned"] += 1
    world.operator.enqueue(MembershipChange("remove", leaver))
    return lambda: world.network.heal(pairs)


def _two_requests(world: World, fault: Fault, rng: SplitMix) -> None:
    """Send two concurrent changes to every member that considers itself the leader."""
    spare, leaver = _spare(world), _pick_member(world, rng)
    for leader in world.leaders() if world.context.disks_are_intact() else ():
        world.fired["membership.two_requests"] += 1
        if spare is not None:
            _start_spare(world, spare)
            world.operator.request(leader, (MembershipChange("add", spare.id, spare.incarnation),))
        if leaver is not None:
            world.operator.request(leader, (MembershipChange("remove", leaver),))


def _transfer(world: World, fault: Fault, rng: SplitMix) -> None:
    target = None if rng.chance(300) else _pick_member(world, rng)
    for leader in world.leaders():
        world.fired["membership.transfer"] += 1
        leader.request(lambda number: ev.TransferRequested(number, target), count_responses(world, "transfer"))


def _campaign(world: World, fault: Fault, rng: SplitMix) -> None:
    victim = pick_victim(world, rng)
    if victim is not None:
        world.fired["membership.campaign"] += 1
        victim.deliver(ev.CampaignRequested())


def _compact(world: World, fault: Fault, rng: SplitMix) -> None:
    """Compact logs as on a short disk, so that lagging members need a snapshot."""
    for member in world.running():
        if rng.chance(700):
            world.fired["membership.compact"] += 1
            index = member.watch.commit if rng.chance(300) else member.image.applied  # sometimes too far
            member.deliver(ev.CompactionRequested(index, force=True))


def _compact_in_change(world: World, fault: Fault, rng: SplitMix) -> None:
    """Compact all logs during a joint configuration, so that a new member receives it in a snapshot."""

    def compact() -> None:
        world.fired["membership.compact_in_change"] += 1
        for member in world.running():
            member.deliver(ev.CompactionRequested(member.image.applied, force=True))

    world.context.when_joint = compact
    _grow(world, fault, rng)


def _change_cut_off(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    """Start a change on an isolated leader, which must later roll it back."""
    leader = world.leader()
    if leader is None or not world.context.disks_are_intact():
        return None
    configuration = leader.watch.configuration
    spare, leaver = _spare(world), rng.choice([m.id for m in configuration.members])
    undo = cut_off(world, leader, rng)
    world.fired[fault.kind] += 1
    if spare is not None and rng.chance(500):
        _start_spare(world, spare)
        world.operator.request(leader, (MembershipChange("add", spare.id, spare.incarnation),))
    else:
        world.operator.request(leader, (MembershipChange("remove", leaver),))
    return undo


def _transfer_cut_off(world: World, fault: Fault, rng: SplitMix) -> Undo | None:
    """Transfer leadership to an isolated voter, which must time out."""
    leader = world.leader()
    if leader is None:
        return None
    voters = [m.id for m in leader.watch.configuration.members if m.role == "voter" and m.id != leader.id]
    if not voters:
        return None
    target = world.members[rng.choice(voters)]
    undo = cut_off(world, target, rng)
    world.fired[fault.kind] += 1
    after_us, on_reply = rng.between(0, 20_000), count_responses(world, "transfer")
    leader.request(lambda number: ev.TransferRequested(number, target.id), on_reply, after_us)
    return undo


INJECTORS: dict[str, RaftInjector] = {
    "membership.grow": _grow,
    "membership.shrink": _remove_or_demote,
    "membership.replace": _replace,
    "membership.demote": _remove_or_demote,
    "membership.remove_leader": _remove_leader,
    "membership.remove_partitioned": _remove_partitioned,
    "membership.two_requests": _two_requests,
    "membership.transfer": _transfer,
    "membership.campaign": _campaign,
    "membership.change_cut_off": _change_cut_off,
    "membership.transfer_cut_off": _transfer_cut_off,
    "membership.compact": _compact,
    "membership.compact_in_change": _compact_in_change,
}
