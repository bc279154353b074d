"""Records of in-progress operations that wait for a reply, a quorum or a deadline."""

from __future__ import annotations

import msgspec

from graft.raft.events import MembershipChange
from graft.raft.records import RaftRecord, SnapshotMeta


class RepairSearch(msgspec.Struct):
    """A search for a good copy of an entry. `in_term` is the term, if any, in which `absent` replies are binding."""

    index: int
    term: int
    due: float
    in_term: int = 0
    rounds: int = 0
    absent: set[str] = msgspec.field(default_factory=set)


class IncomingSnapshot(msgspec.Struct):
    """An incoming snapshot. Bytes before `received` were submitted for writing; those before `written` are synced."""

    meta: SnapshotMeta
    written: int
    received: int


class Transfer(msgspec.Struct):
    """A leadership transfer in progress."""

    request: int | None
    target: str
    deadline: float
    sent: bool = False


class WaitingRead(RaftRecord):
    """A pending local read (`source` is empty) or a follower's batch of reads."""

    request: int
    source: str = ""
    incarnation: int = 0
    deferrable: bool = False


class ReadRound(RaftRecord):
    """Reads to serve at `index` once `round` is confirmed."""

    round: int
    index: int
    reads: tuple[WaitingRead, ...]


class ReadPurpose(RaftRecord):
    """The purpose of a pending `ReadEntries`: `apply`, `send` (to follower `id`) or `repair` (for member `id`)."""

    kind: str
    first: int
    last: int
    id: str = ""
    reversions: int = 0  # `Log.reversions` when the read was issued


class RemovedMember(msgspec.Struct):
    """A member removed by the configuration at `index`, which the leader tracks until it learns of its removal.

    `until` is None until the removal commits. `informed_in` is the first heartbeat round that announced the commit; a
    reply to that or a later round acknowledges it.
    """

    incarnation: int
    index: int
    until: float | None = None
    informed_in: int | None = None


class Replacement(RaftRecord):
    """A request, made at time `since`, whose `rest` waits for the added learners to catch up."""

    request: int
    additions: tuple[MembershipChange, ...]
    rest: tuple[MembershipChange, ...]
    since: float

    def adds(self, id: str) -> bool:
        return any(change.id == id for change in self.additions)
