"""Per-follower replication progress and flow control (thesis 10.2.1), with etcd's states::

    probe      the match point is unknown; send one message at a time
    replicate  pipeline appends, up to a window of messages and bytes
    snapshot   the next entry was purged; send snapshot chunks

No state can block forever, because unacknowledged messages are resent after `rpc_timeout_seconds`. A snapshot
transfer backs off from that (see `snapshots`).

On a slow link, large appends may still be in transit by then, and copies would queue behind them without end. So more
than `MAX_RESEND_BYTES` are resent only if a later heartbeat was answered in time, or an empty append has shown that
they were lost. Unlike a longer timeout, this suits any bandwidth, and does not postpone the detection of a loss.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Literal

from graft.raft.records import SnapshotMeta

MAX_RESEND_BYTES: Final = 16 * 1024

ProgressState = Literal["probe", "replicate", "snapshot"]

TRANSITIONS: dict[tuple[ProgressState, str], ProgressState] = {
    ("probe", "accepted"): "replicate",
    ("replicate", "rejected"): "probe",
    ("replicate", "timed_out"): "probe",
    ("probe", "behind"): "snapshot",
    ("replicate", "behind"): "snapshot",
    ("snapshot", "installed"): "probe",
    ("snapshot", "abandoned"): "probe",
}


class Progress:
    """The leader's record of one follower. All states share one object, since slots are cheaper than allocations.

    Invariant: `match < next`; `inflight` is empty unless replicating; `snapshot` is None outside the snapshot state.
    """

    __slots__ = (
        "caught_up",
        "chunk_acked",
        "chunk_backoff",
        "chunk_next",
        "chunk_rewound",
        "chunks",
        "commit_sent",
        "held_since",
        "id",
        "inflight",
        "inflight_bytes",
        "large_round",
        "last_reply_at",
        "lease_round",
        "loss_reported_at",
        "lost_match",
        "match",
        "match_at",
        "match_round",
        "max_version",
        "next",
        "probed",
        "probed_at",
        "reading",
        "round",
        "round_started",
        "round_target",
        "snapshot",
        "state",
        "waiting_since",
    )

    def __init__(self, id: str, next_index: int, now: float) -> None:
        self.id = id
        self.state: ProgressState = "probe"
        self.match = 0  # last entry synced on the follower; only `lost_entries` lowers it within a term
        self.match_at = now  # when `match` last advanced
        self.match_round = 0  # the leader's round at that time
        self.loss_reported_at: float | None = None  # when lost entries were last reported
        self.lost_match = 0  # `match` before the loss
        self.next = next_index  # next index to send
        self.last_reply_at = float("-inf")  # time of the last reply
        self.commit_sent = 0  # highest commit index sent
        self.probed = False  # a probe is in flight
        self.large_round: int | None = None  # the round of the last large append, while it may be in transit
        self.inflight: deque[tuple[int, int]] = deque()  # (last index, bytes) of unacknowledged appends
        self.inflight_bytes = 0
        self.waiting_since = now  # time of the oldest unacknowledged message, or of the last progress
        self.probed_at = now  # time of the last probe for lost appends
        self.reading = 0  # number of the pending ReadEntries, or 0
        self.round = 0  # latest heartbeat round acknowledged
        self.lease_round = 0  # latest round acknowledged with a lease promise
        self.max_version = 0  # 0 if unknown
        # Learner catch-up (thesis 4.2.1)
        self.round_target = 0
        self.round_started = now
        self.caught_up = False
        # Snapshot transfer
        self.held_since: int | None = None  # `Log.appended_bytes` when the hold began (see `retention`)
        self.snapshot: SnapshotMeta | None = None  # None until it is exported
        self.chunk_acked = 0  # bytes staged on the follower
        self.chunk_next = 0  # next byte to send
        self.chunks = 0  # chunks being read or in flight
        self.chunk_rewound = False  # already rewound to the current `chunk_acked`
        self.chunk_backoff = 1  # the transfer's timeout, as a multiple of `rpc_timeout_seconds`

    def transition(self, cause: str, now: float) -> None:
        """Apply the state transition for `cause`. Raises KeyError if it is illegal."""
        self.state = TRANSITIONS[self.state, cause]
        self.inflight.clear()
        self.inflight_bytes = 0
        self.probed = False
        self.large_round = None
        self.snapshot = None
        self.chunk_backoff = 1
        self.waiting_since = now
        if self.state == "probe":
            self.next = self.match + 1

    def record_sent(self, last: int, size: int, now: float) -> None:
        """Record that an append ending at `last` was sent."""
        if self.state == "probe":
            self.probed = True
            self.waiting_since = now
            return
        if not self.inflight:
            self.waiting_since = now
        assert last >= self.next, (self.id, last, self.next)
        self.inflight.append((last, size))
        self.inflight_bytes += size
        self.next = last + 1

    def record_ack(self, match: int, now: float) -> bool:
        """Record an acknowledgement, and return whether it advanced `match`."""
        advanced = match > self.match
        if advanced:
            self.match = match
            self.match_at = now
            self.next = max(self.next, match + 1)
        inflight = self.inflight
        while inflight and inflight[0][0] <= match:
            self.inflight_bytes -= inflight.popleft()[1]
            self.waiting_since = now
        assert self.match < self.next, (self.id, self.match, self.next)
        return advanced

    def is_full(self, max_messages: int, max_bytes: int) -> bool:
        return len(self.inflight) >= max_messages or self.inflight_bytes >= max_bytes

    def is_waiting(self) -> bool:
        """Return whether a reply is outstanding."""
        if self.state == "replicate":
            return bool(self.inflight)
        return self.probed if self.state == "probe" else self.snapshot is not None

    def timed_out(self, now: float, timeout: float) -> bool:
        """Return whether a reply is overdue. Without a timeout, one lost message would stall replication."""
        return self.is_waiting() and now - self.waiting_since >= timeout
