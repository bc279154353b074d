"""Recording of peer messages and leases for trace diagrams. Sweeps do not record them, so the trial is rerun."""

from __future__ import annotations

from typing import Any, Final

from attrs import define, evolve, frozen

from graft.member.cluster.lease_times import RENEWAL
from graft.raft import messages
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.world import FlowTrial, FlowWorld, Scenario, quiet_members
from graft.transport.rpc_endpoint import RpcReply, RpcRequest

HEARTBEAT: Final = "life"
KINDS: Final[dict[str, tuple[type, ...]]] = {
    "log": (
        *(messages.AppendEntries, messages.AppendReply, messages.RepairRequest, messages.RepairReply),
        *(messages.InstallSnapshot, messages.SnapshotReply),
    ),
    "elections": (messages.RequestVote, messages.VoteReply, messages.StaleTerm, messages.TimeoutNow),
    "requests": (RpcRequest, RpcReply),
    HEARTBEAT: (messages.Heartbeat, messages.HeartbeatReply, messages.ReadIndex, messages.ReadIndexReply),
}
"""Message categories. Lease renewals count as heartbeats."""

_KIND_OF: Final = {message: kind for kind, types in KINDS.items() for message in types}


@define
class SentMessage:
    """A message sent at trace time `at_us`. `took_us` is None if it was lost."""

    kind: str
    source: str
    target: str
    at_us: int
    took_us: int | None = None


@define
class HeldLease:
    """An interval during which a member held its lease."""

    member: str
    from_us: int
    until_us: int


@frozen
class Traffic:
    """The messages and leases of a run, in chronological order."""

    messages: tuple[SentMessage, ...]
    leases: tuple[HeldLease, ...]


def record_traffic(scenario: Scenario, trial: FlowTrial) -> Traffic:
    """Rerun a trial and record its traffic."""
    world = FlowWorld(scenario, trial)
    world.cluster.listener = recorder = _Recorder(world.cluster)
    with quiet_members():
        world.simulate()
    start_us = world.started_us
    return Traffic(
        tuple(evolve(message, at_us=message.at_us - start_us) for message in recorder.messages),
        tuple(
            HeldLease(lease.member, lease.from_us - start_us, lease.until_us - start_us) for lease in recorder.leases
        ),
    )


class _Recorder:
    """A `TrafficListener` that stores what it observes."""

    def __init__(self, cluster: FlowCluster) -> None:
        self._cluster = cluster
        self.messages: list[SentMessage] = []
        self.leases: list[HeldLease] = []
        self._in_flight: dict[int, tuple[Any, SentMessage, int]] = {}  # by id, with the heap time of sending
        self._held: dict[str, tuple[int, HeldLease]] = {}  # each member's last lease and its expiry in heap time
        self._renewals = set[tuple[str, int, int]]()  # (source, incarnation, request number)

    def sent(self, source: str, target: str, message: Any) -> None:
        kind = HEARTBEAT if self._is_renewal(message) else _KIND_OF[type(message)]
        self.messages.append(SentMessage(kind, source, target, self._cluster.now_us))
        self._in_flight[id(message)] = message, self.messages[-1], self._cluster.heap.now_us

    def _is_renewal(self, message: Any) -> bool:
        if isinstance(message, RpcRequest) and message.kind == RENEWAL:
            self._renewals.add((message.source, message.incarnation, message.number))
            return True
        return isinstance(message, RpcReply) and (message.target, message.incarnation, message.number) in self._renewals

    def arrived(self, message: Any) -> None:
        _, sent, at_us = self._in_flight[id(message)]
        if sent.took_us is None:  # ignore duplicates
            sent.took_us = self._cluster.heap.now_us - at_us

    def lease_renewed(self, member: str, until_us: int) -> None:
        now, ahead = self._cluster.heap.now_us, self._cluster.skipped_us
        end, held = self._held.get(member, (-1, None))
        if held is None or end < now:
            held = HeldLease(member, now + ahead, now + ahead)
            self.leases.append(held)
        held.until_us = until_us + ahead
        self._held[member] = (until_us, held)
