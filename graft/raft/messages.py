"""Messages between members, named as in the Raft paper and thesis.

Every message starts with the `source` and `target` ids and the sender's `incarnation` and `term` (for a pre-vote, the
prospective term). All messages, including replies, are one-way and may be lost, duplicated, delayed or reordered.

Never reuse a tag. Add fields only at the end and with a default, also in nested records: older members ignore unknown
fields, and newer ones fill in missing ones.
"""

from __future__ import annotations

from graft.raft.records import Entry, Number, RaftRecord, SnapshotMeta


class RequestVote(RaftRecord, tag=1):
    """A request for a vote or, with `pre_vote`, a non-binding poll that does not start a term (thesis 9.6).

    `transfer` marks an election triggered by `TimeoutNow`, for which voters do not wait out the old leader's timeout.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    last_index: Number
    last_term: Number
    pre_vote: bool = False
    transfer: bool = False


class VoteReply(RaftRecord, tag=2):
    """A voter's decision. `term` is the request's term if `granted`, and otherwise the voter's."""

    source: str
    target: str
    incarnation: Number
    term: Number
    granted: bool
    pre_vote: bool = False


class AppendEntries(RaftRecord, tag=3):
    """Contiguous entries after `prev_index`, or none for a probe.

    `commit` is the leader's commit index, and `round` its latest heartbeat round.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    prev_index: Number
    prev_term: Number
    entries: tuple[Entry, ...]
    commit: Number
    round: Number = 0


class AppendReply(RaftRecord, tag=4):
    """A follower's response to `AppendEntries`.

    On success, `match` is the last index that matches the leader's log *and is synced*. On failure, `prev_index` echoes
    the request, and `hint_index` and `hint_term` identify the last entry that could match (end of section 5.3).

    `max_version` is the newest cluster version that the sender supports. A downgrade can lower it, so only the reply to
    the latest `round` counts.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    success: bool
    match: Number
    prev_index: Number = 0
    hint_index: Number = 0
    hint_term: Number = 0
    round: Number = 0
    max_version: Number = 1


class Heartbeat(RaftRecord, tag=5):
    """An assertion of leadership. A quorum's replies to `round` serve reads, leases and check-quorum.

    `commit` never exceeds the target's match index. Round 0 only announces the commit index and gets no reply.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    commit: Number
    round: Number


class HeartbeatReply(RaftRecord, tag=6):
    """An acknowledgement of heartbeat `round`.

    With `lease`, the sender promises not to vote for one election timeout. `log_end` is its last index plus one, or 0
    if not reported.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    round: Number
    lease: bool = False
    max_version: Number = 1
    log_end: Number = 0


class StaleTerm(RaftRecord, tag=7):
    """The current term, sent in reply to a stale leader or candidate."""

    source: str
    target: str
    incarnation: Number
    term: Number


class InstallSnapshot(RaftRecord, tag=8):
    """One chunk of a snapshot. `checksum` is the CRC-32 of `data`; the last chunk ends at `meta.size`.

    For a nonempty snapshot, an empty chunk at offset 0 requests the resume offset.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    meta: SnapshotMeta
    offset: Number
    data: bytes
    checksum: Number


class SnapshotReply(RaftRecord, tag=9):
    """A follower's progress on snapshot `id`. Bytes before `next_offset` are synced.

    `installed` ends the transfer, with the logs matching up to `match`. `restart` means that the staged data was
    invalid.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    id: str
    next_offset: Number
    installed: bool = False
    restart: bool = False
    match: Number = 0


class TimeoutNow(RaftRecord, tag=10):
    """The leader's request to start an election immediately (thesis 3.10)."""

    source: str
    target: str
    incarnation: Number
    term: Number


class ReadIndex(RaftRecord, tag=11):
    """A follower's request for a read index (thesis 6.4). `request` identifies its batch of reads."""

    source: str
    target: str
    incarnation: Number
    term: Number
    request: Number


class ReadIndexReply(RaftRecord, tag=12):
    """The read index for `request` from incarnation `requested_by`. `index` is None if the follower must retry."""

    source: str
    target: str
    incarnation: Number
    term: Number
    request: Number
    requested_by: Number
    index: Number | None


class RepairRequest(RaftRecord, tag=13):
    """A request for a good copy of the corrupt entry at `index` from `entry_term`."""

    source: str
    target: str
    incarnation: Number
    term: Number
    index: Number
    entry_term: Number


class RepairReply(RaftRecord, tag=14):
    """The requested `entry`, or the reason why it is unavailable.

    `absent` means that the sender lacks it and will never accept it from an older leader. `purged` means that it was
    committed and compacted. If none of the three is set, the sender cannot tell yet.
    """

    source: str
    target: str
    incarnation: Number
    term: Number
    index: Number
    entry_term: Number
    entry: Entry | None = None
    absent: bool = False
    purged: bool = False


Message = (
    RequestVote
    | VoteReply
    | AppendEntries
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | StaleTerm
    | InstallSnapshot
    | SnapshotReply
    | TimeoutNow
    | ReadIndex
    | ReadIndexReply
    | RepairRequest
    | RepairReply
)
