"""Input events of the Raft core. Facts are named in the past tense; client and operator requests end in `Requested`.

The driver assigns `request` numbers, which are unique within a process and are echoed in the responding effect.
"""

from __future__ import annotations

from graft.raft.messages import Message
from graft.raft.records import Configuration, Entry, RaftRecord


class DeadlinePassed(RaftRecord):
    """Expiry of `next_deadline()`. Spurious deliveries are harmless."""


class Starved(RaftRecord):
    """An event loop stall of `seconds`. Messages may be waiting unread, so silence does not imply a failed peer."""

    seconds: float


class MessageReceived(RaftRecord):
    message: Message


class Persisted(RaftRecord):
    """Confirmation that writes up to `ticket`, and the state up to index `applied`, are synced.

    Either value may be stale or repeated; 0 means no update.
    """

    ticket: int = 0
    applied: int = 0


class PersistFailed(RaftRecord):
    """A failed write or sync. The disk contents are unknown, so the core stops permanently."""

    reason: str


class EntriesRead(RaftRecord):
    """The result of the `ReadEntries` with the same `read` number.

    `entries` is a valid prefix of the requested range, and is nonempty unless `corrupt` is set. `corrupt` is the index
    of the first entry that failed its checksum.
    """

    read: int
    entries: tuple[Entry, ...]
    corrupt: int | None = None


class CorruptionFound(RaftRecord):
    """A checksum failure that the scrubber found in the stored entry at `index`."""

    index: int


class EntriesApplied(RaftRecord):
    """Confirmation that the state machine has applied, but not necessarily synced, the log up to `index`."""

    index: int


class SnapshotTaken(RaftRecord):
    """The result of `TakeSnapshot`. `id` must be globally unique, because equal ids imply equal contents."""

    id: str
    index: int
    size: int
    checksum: str = ""


class SnapshotFailed(RaftRecord):
    """Failure of `TakeSnapshot` (`id` is empty) or `WriteChunk`, including a bad file checksum. Staged data is lost."""

    id: str
    reason: str


class ChunkRead(RaftRecord):
    """The result of `ReadChunk`. `data` is None if the snapshot is missing or corrupt."""

    id: str
    target: str
    offset: int
    data: bytes | None


class ChunkWritten(RaftRecord):
    """The result of `WriteChunk`: bytes before `next_offset` are synced and, if the file is complete, verified."""

    id: str
    next_offset: int


class Proposed(RaftRecord):
    """A client command. The same call returns `AcceptProposal` or `RefuseProposal`."""

    request: int
    data: bytes


class ReadRequested(RaftRecord):
    """A linearizable read. -> `AnswerRead` | `RefuseRead`

    `lease` allows a lease read, if those are enabled. A `deferrable` read may wait for the next scheduled heartbeat.
    """

    request: int
    lease: bool = False
    deferrable: bool = False


class MembershipChange(RaftRecord):
    """One operation of a membership change.

    `op` is `add`, `promote` (a standby or a caught-up learner), `demote` (a voter to executor, or to the `role`
    standby) or `remove`. Added voters and learners both start as learners and are promoted once caught up.
    Only `add` requires `incarnation`; elsewhere 0 matches any.
    """

    op: str
    id: str
    incarnation: int = 0
    role: str = "voter"


class MembershipChangeRequested(RaftRecord):
    """A request to apply `changes` together. -> `AnswerRequest`, once the new configuration is committed.

    Added voters are still learners at that point. If the request also removes or demotes members, it completes only
    after the new voters have caught up and replaced them (see `membership.replacement`).
    """

    request: int
    changes: tuple[MembershipChange, ...]


class TransferRequested(RaftRecord):
    """A request to transfer leadership to `target`, by default the most up-to-date voter. -> `AnswerRequest`"""

    request: int
    target: str | None = None


class CampaignRequested(RaftRecord):
    """A request to start an election, ignored while a leader is active."""


class CompactionRequested(RaftRecord):
    """A request to purge the log up to `index` or the durable applied index, whichever is lower.

    Entries that a responsive follower still needs are retained, unless `force` is set because the disk is short.
    """

    index: int
    force: bool = False


class VersionRequested(RaftRecord):
    """A request to raise the cluster version, which every member must support. -> `AnswerRequest`"""

    request: int
    version: int


class QuorumRecoveryRequested(RaftRecord):
    """An operator's request to form a single-voter cluster after permanent quorum loss. -> `AnswerRequest`

    Every local entry becomes committed, and the other members must never return with their old incarnations. The
    request is rejected if a leader is active or this member is not the sole voter in `configuration`.
    """

    request: int
    configuration: Configuration


Event = (
    DeadlinePassed
    | Starved
    | MessageReceived
    | Persisted
    | PersistFailed
    | EntriesRead
    | CorruptionFound
    | EntriesApplied
    | SnapshotTaken
    | SnapshotFailed
    | ChunkRead
    | ChunkWritten
    | Proposed
    | ReadRequested
    | MembershipChangeRequested
    | TransferRequested
    | CampaignRequested
    | CompactionRequested
    | VersionRequested
    | QuorumRecoveryRequested
)
