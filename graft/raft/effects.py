"""Effects that the Raft core asks its driver to execute. `->` names the events that complete an effect.

The driver must preserve these ordering guarantees:

* Writes are performed in `ticket` order, any number per transaction. `Persisted(ticket)` follows the sync.
* A `Send` with a nonzero `after` is held until that ticket is synced. Held messages to one target stay in order. Other
  messages are sent immediately, before any disk I/O.
* `DropHeld` discards all held messages on a term change, because the log that they describe may have been replaced.
  Losing a message is always safe.
* `ApplyEntries` may run immediately, but the resulting state must not be synced before any earlier `Persist`.
"""

from __future__ import annotations

from collections.abc import Iterable

from graft.raft.messages import Message
from graft.raft.records import Configuration, Entry, HardState, RaftRecord, SnapshotMeta


class Persist(RaftRecord):
    """An atomic log write. -> `Persisted` | `PersistFailed`

    Remove entries from `truncate_from` on, append `entries`, overwrite corrupt entries in place with their `repaired`
    copies (same index and term), and replace the hard state.
    """

    ticket: int
    entries: tuple[Entry, ...] = ()
    truncate_from: int | None = None
    hard_state: HardState | None = None
    repaired: tuple[Entry, ...] = ()


class Send(RaftRecord):
    """A message to send once ticket `after` is synced, or immediately if it is 0."""

    message: Message
    after: int = 0


class DropHeld(RaftRecord):
    """A request to discard every `Send` that is still waiting for its ticket."""


class ReadEntries(RaftRecord):
    """A read of synced entries `first..last`: at least one, and otherwise at most `max_bytes`. -> `EntriesRead`

    The result is ignored if the range has been truncated in the meantime.
    """

    read: int
    first: int
    last: int
    max_bytes: int


class ApplyEntries(RaftRecord):
    """Committed entries to apply, delivered in order and once per process. -> `EntriesApplied`

    Entries other than `COMMAND` only advance the applied index.
    """

    entries: tuple[Entry, ...]


class TakeSnapshot(RaftRecord):
    """A request to export the state machine for lagging followers. -> `SnapshotTaken` | `SnapshotFailed`

    The snapshot's index must lie between `at_least` and the commit index.
    """

    at_least: int


class DropSnapshot(RaftRecord):
    """A notice that the exported snapshot `id` is no longer needed."""

    id: str


class ReadChunk(RaftRecord):
    """A read of up to `max_bytes` at `offset` of snapshot `id`, to be sent to `target`. -> `ChunkRead`"""

    id: str
    target: str
    offset: int
    max_bytes: int


class WriteChunk(RaftRecord):
    """A chunk of an incoming snapshot to stage. -> `ChunkWritten` | `SnapshotFailed`

    Offset 0 restarts staging and may discard a previously staged snapshot.
    """

    meta: SnapshotMeta
    offset: int
    data: bytes


class SwitchToSnapshot(RaftRecord):
    """An atomic replacement of the state, log and hard state by the staged snapshot. -> `Persisted` | `PersistFailed`

    The log restarts at `meta.index + 1`. With `keep_log`, later entries are retained: the log matches the snapshot but
    was corrupt before it (section 7). An empty snapshot is never staged, so any staged data is unrelated to it.

    The switch is ordered with `Persist` effects by ticket but never merged with them. Earlier unapplied entries may be
    dropped; later ones must wait. The driver verified the file with the last `WriteChunk`, so only the write can fail.
    """

    ticket: int
    meta: SnapshotMeta
    hard_state: HardState
    keep_log: bool = False


class PurgeLog(RaftRecord):
    """Permission to remove entries up to `index`, which never exceeds the durable applied index.

    The purge may proceed in bounded steps. It must follow every earlier `Persist`, which may repair a purged entry.
    """

    index: int


class AcceptProposal(RaftRecord):
    """The log position of an accepted proposal. It is lost if an entry from another term is applied at `index`."""

    request: int
    index: int
    term: int


class RefuseProposal(RaftRecord):
    """A rejected proposal. `reason` is `not_leader`, `overloaded`, `too_large`, `transferring` or `stopped`."""

    request: int
    reason: str
    leader: str | None = None


class AnswerRead(RaftRecord):
    """Permission to serve `requests` from any state that has applied `index`.

    For a lease read, check the clock after reading the state, and retry if `valid_until` has passed.
    """

    requests: tuple[int, ...]
    index: int
    valid_until: float | None = None


class RefuseRead(RaftRecord):
    """Rejected reads. `reason` is `not_leader`, `overloaded`, `deposed`, `timed_out` or `stopped`."""

    requests: tuple[int, ...]
    reason: str
    leader: str | None = None


class AnswerRequest(RaftRecord):
    """The outcome of a membership change, leadership transfer, version change or quorum recovery.

    `reason` is empty on success. Otherwise it is `not_leader`, `busy` (another change is in progress), `damaged` (an
    entry needs repair), `too_early` (no commit in this term yet), `invalid`, `unknown_member`, `incarnation_in_use`,
    `not_caught_up`, `no_change`, `no_voter`, `quorum_unreachable` (among the new voters), `transferring`, `timed_out`,
    `deposed`, `unsupported`, `leader_alive` or `stopped`.
    """

    request: int
    reason: str = ""
    leader: str | None = None


class ReportRole(RaftRecord):
    """A change of role (follower, pre_candidate, candidate or leader), term or known leader."""

    role: str
    term: int
    leader: str | None


class ReportMembership(RaftRecord):
    """A notice that the configuration at `index` took effect or, if `committed` is set, was committed."""

    configuration: Configuration
    index: int
    committed: bool


class Stop(RaftRecord):
    """A fatal error. The driver must stop the process and show `reason`; later events are ignored."""

    reason: str


class ReportForgotten(RaftRecord):
    """A notice that a follower's disk was rolled back: its log matches up to `last`, short of `acknowledged`.

    The follower is excluded from quorums for this term. The notice repeats for as long as it keeps replying.
    """

    id: str
    incarnation: int
    acknowledged: int
    last: int


Effect = (
    Persist
    | Send
    | DropHeld
    | ReadEntries
    | ApplyEntries
    | TakeSnapshot
    | DropSnapshot
    | ReadChunk
    | WriteChunk
    | SwitchToSnapshot
    | PurgeLog
    | AcceptProposal
    | RefuseProposal
    | AnswerRead
    | RefuseRead
    | AnswerRequest
    | ReportRole
    | ReportMembership
    | ReportForgotten
    | Stop
)


def merge(persists: Iterable[Persist]) -> Persist:
    """Merge one or more writes, in ticket order, into an equivalent `Persist`.

    Entries that a later write truncates are omitted, as is a truncation that affects only those entries.
    """
    ticket = 0
    truncate: int | None = None
    entries: list[Entry] = []
    repaired: list[Entry] = []
    hard_state: HardState | None = None
    for persist in persists:
        cut = persist.truncate_from
        if cut is not None:
            if not entries or cut <= entries[0].index:  # otherwise it removes only entries that were never stored
                truncate = cut if truncate is None else min(truncate, cut)
            entries = [entry for entry in entries if entry.index < cut]
            repaired = [entry for entry in repaired if entry.index < cut]
        entries.extend(persist.entries)
        repaired.extend(persist.repaired)
        hard_state = persist.hard_state or hard_state
        ticket = persist.ticket
    return Persist(ticket, tuple(entries), truncate, hard_state, tuple(repaired))
