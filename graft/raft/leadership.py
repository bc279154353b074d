"""Leader-only state."""

from __future__ import annotations

from collections import deque

from graft.raft.pending import ReadRound, RemovedMember, Replacement, Transfer
from graft.raft.replication.progress import Progress


class Leadership:
    """The leader's state for one term, discarded when it steps down. Other roles hold an empty instance.

    Invariant: `confirmed_round <= round`, and every other member, including `departing` ones, has a `Progress`.
    """

    __slots__ = (
        "broadcast_commit",
        "change_request",
        "confirmed_round",
        "departing",
        "heartbeat_due",
        "lease_from_round",
        "lease_until",
        "needs_replication",
        "progress",
        "quorum_contact",
        "read_round",
        "replacement",
        "round",
        "round_times",
        "sent_timeout_now",
        "starved_at",
        "term_start",
        "transfer",
        "uncommitted",
        "uncommitted_bytes",
        "version_request",
    )

    def __init__(self, now: float) -> None:
        self.term_start = 0  # index of this term's no-op

        # Replication
        self.progress: dict[str, Progress] = {}
        self.departing: dict[str, RemovedMember] = {}  # removed members that have not yet learned of it
        self.needs_replication = False  # the log grew; send to all followers at the end of this call
        self.broadcast_commit = False  # the commit index advanced; notify idle followers
        self.uncommitted: deque[tuple[int, int]] = deque()  # (index, bytes) of this leader's proposals
        self.uncommitted_bytes = 0

        # Heartbeat rounds
        self.heartbeat_due = now
        self.round = 0
        self.confirmed_round = 0  # latest round acknowledged by a quorum
        self.round_times: deque[tuple[int, float]] = deque(maxlen=256)  # (round, start time), ascending
        self.quorum_contact = now  # start time of `confirmed_round`
        self.starved_at = float("-inf")  # end of the last event loop stall that earned a grace period
        self.read_round: ReadRound | None = None
        self.lease_from_round = 0  # earlier rounds cannot extend the lease
        self.lease_until: float | None = None

        # Pending requests
        self.transfer: Transfer | None = None
        self.sent_timeout_now = False  # TimeoutNow was sent, which disables leases for this term
        self.change_request: int | None = None
        self.replacement: Replacement | None = None  # a change waiting for new voters to catch up
        self.version_request: tuple[int, int] | None = None  # (request, index)
