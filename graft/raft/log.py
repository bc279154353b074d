"""A member's view of the replicated log: an in-memory window over the stored entries.

The log is divided by these watermarks::

    first ............ window_first ......... durable ......... submitted ......... last
      on disk only      on disk and cached      being written      no Persist yet

Terms are run-length encoded separately (`runs`), so consistency checks, hints and votes never wait for the disk. The
driver reads entries before the window on request (`ReadEntries`).

Writes are acknowledged by ticket. A truncation *clips* pending writes, so that they cover only surviving entries.
Comparing terms instead, as etcd does, fails if the same entry is written, truncated and written again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

from graft.raft.records import Entry

OVERHEAD_BYTES = 32
"""Approximate per-entry overhead in memory and on the wire, so that empty entries count against limits."""


class Log:
    """The log's watermarks, terms and cached entries.

    Invariant: `first - 1 <= window_first - 1 <= last` and `durable <= submitted <= last`. Every entry above `durable`
    is in the window, and `runs` covers `first - 1 .. last`.
    """

    __slots__ = (
        "appended_bytes",
        "compacted_by_peer",
        "corrupt",
        "durable",
        "first",
        "last",
        "max_window_bytes",
        "pending",
        "repaired",
        "repairing",
        "reversions",
        "run_starts",
        "run_terms",
        "runs_changed",
        "submitted",
        "truncated_from",
        "window",
        "window_bytes",
        "window_first",
    )

    def __init__(
        self, first: int, last: int, runs: Sequence[tuple[int, int]], max_window_bytes: int, corrupt: Sequence[int] = ()
    ) -> None:
        first = max(first, runs[0][0] + 1)  # an interrupted purge may leave entries whose terms are unknown
        self.first = first
        self.last = last
        self.durable = last  # end of the prefix that is identical on disk and synced
        self.submitted = last  # last entry included in a Persist
        self.window: list[Entry] = []
        self.window_first = last + 1
        self.window_bytes = 0
        self.max_window_bytes = max_window_bytes
        self.appended_bytes = 0  # total appended since start-up
        self.run_starts = [start for start, _ in runs]
        self.run_terms = [term for _, term in runs]
        self.runs_changed = False  # since the last hard state
        self.truncated_from: int | None = None  # since the last Persist
        self.reversions = 0  # counts truncations and resets, to detect stale reads
        self.pending: deque[list[int]] = deque()  # [ticket, last index it makes durable], in ticket order
        # index -> term
        self.corrupt: dict[int, int] = {index: self.term_at(index) for index in corrupt if index >= first}
        # Corrupt entries known to be committed, because a peer has purged them.
        self.compacted_by_peer: set[int] = set()
        self.repaired: list[Entry] = []  # good copies for the next Persist
        self.repairing: dict[int, int] = {}  # index -> ticket of the write that repairs it
        self.drop_runs_before(first - 1)

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, where `first - 1 <= index <= last`."""
        starts = self.run_starts
        if index >= starts[-1]:
            return self.run_terms[-1]
        return self.run_terms[bisect_right(starts, index) - 1]

    @property
    def last_term(self) -> int:
        return self.run_terms[-1]

    def matches(self, index: int, term: int) -> bool:
        """Return whether the log is known to have an entry from `term` at `index`."""
        return self.first - 1 <= index <= self.last and self.term_at(index) == term

    def find_conflict_hint(self, index: int, term: int) -> int:
        """Return the highest index up to `index` whose term is at most `term`, or `first - 1` if there is none."""
        index = min(index, self.last)
        run = bisect_right(self.run_starts, index) - 1
        while run >= 0 and self.run_terms[run] > term:
            index = self.run_starts[run] - 1
            run -= 1
        return max(index, self.first - 1)

    def runs(self) -> tuple[tuple[int, int], ...]:
        return tuple(zip(self.run_starts, self.run_terms, strict=True))

    def drop_runs_before(self, index: int) -> None:
        """Drop runs that end before `index`."""
        keep = bisect_right(self.run_starts, index) - 1
        if keep > 0:
            del self.run_starts[:keep], self.run_terms[:keep]

    def slice(self, first: int, last: int, max_bytes: int, max_entries: int) -> tuple[Entry, ...] | None:
        """Return a nonempty prefix of `first..last` within the limits, or None if `first` is not in memory."""
        start = first - self.window_first
        if start < 0:
            return None
        window = self.window
        if first == last:
            return (window[start],)
        stop = min(last - self.window_first + 1, start + max_entries)
        size = 0
        for position in range(start, stop):
            size += len(window[position].data) + OVERHEAD_BYTES
            if size > max_bytes and position > start:
                return tuple(window[start:position])
        return tuple(window[start:stop])

    def first_conflict(self, prev_index: int, entries: Sequence[Entry]) -> int | None:
        """Return the index of the first of `entries` that the log lacks, if any (section 5.3, S15)."""
        if prev_index == self.last:
            return prev_index + 1 if entries else None
        for entry in entries:
            if entry.index > self.last or self.term_at(entry.index) != entry.term:
                return entry.index
        return None

    def append(self, entries: Sequence[Entry]) -> None:
        """Append contiguous entries starting at `last + 1`."""
        size = 0
        run_terms = self.run_terms
        for entry in entries:
            size += len(entry.data) + OVERHEAD_BYTES
            if entry.term != run_terms[-1]:
                assert entry.term > run_terms[-1], (entry, run_terms)
                self.run_starts.append(entry.index)
                run_terms.append(entry.term)
                self.runs_changed = True
        self.window.extend(entries)
        self.window_bytes += size
        self.appended_bytes += size
        self.last += len(entries)
        assert self.window[-1].index == self.last, (self.window[-1].index, self.last)

    def truncate(self, index: int) -> None:
        """Remove entries >= `index`."""
        assert self.first <= index <= self.last, (self.first, index, self.last)
        keep = index - self.window_first
        if keep < 0:
            self.window_first = index
            keep = 0
        self.window_bytes -= sum(len(entry.data) + OVERHEAD_BYTES for entry in self.window[keep:])
        assert self.window_bytes >= 0, self.window_bytes
        del self.window[keep:]
        self.last = index - 1
        self.durable = min(self.durable, self.last)
        self.submitted = min(self.submitted, self.last)
        self.truncated_from = index if self.truncated_from is None else min(index, self.truncated_from)
        self.reversions += 1
        clip(self.pending, self.last)
        while self.run_starts[-1] >= index:
            self.run_starts.pop()
            self.run_terms.pop()
        self.runs_changed = True
        for corrupt_index in [i for i in self.corrupt if i >= index]:
            self.clear_corruption(corrupt_index)
        self.repaired = [entry for entry in self.repaired if entry.index < index]

    def reset(self, index: int, term: int) -> None:
        """Empty the log after a snapshot at `index`. Nothing counts as durable until the switch is synced."""
        self.reversions += 1
        self.first = index + 1
        self.last = self.submitted = index
        self.durable = 0
        self.window = []
        self.window_first = index + 1
        self.window_bytes = 0
        self.run_starts, self.run_terms = [index], [term]
        self.runs_changed = False
        self.truncated_from = None
        self.pending.clear()
        self.corrupt.clear()
        self.compacted_by_peer.clear()
        self.repaired.clear()
        self.repairing.clear()

    def purge(self, index: int) -> None:
        """Discard entries up to and including `index`."""
        assert self.first - 1 <= index <= self.last, (self.first, index, self.last)
        self.first = index + 1
        self._drop_window_to(index)
        self.drop_runs_before(index)
        for corrupt_index in [i for i in self.corrupt if i <= index]:
            self.clear_corruption(corrupt_index)
        self.repaired = [entry for entry in self.repaired if entry.index > index]

    def trim(self) -> None:
        """Evict the oldest synced entries until the window fits its size limit."""
        drop, size = self.window_first - 1, self.window_bytes
        stop = min(self.durable, self.last)
        for entry in self.window:
            if size <= self.max_window_bytes or entry.index > stop:
                break
            size -= len(entry.data) + OVERHEAD_BYTES
            drop = entry.index
        self._drop_window_to(drop)

    def _drop_window_to(self, index: int) -> None:
        count = index - self.window_first + 1
        if count > 0:
            self.window_bytes -= sum(len(entry.data) + OVERHEAD_BYTES for entry in self.window[:count])
            del self.window[:count]
            self.window_first = index + 1
            assert self.window_bytes >= 0, self.window_bytes

    def take_unwritten(self, ticket: int) -> tuple[Entry, ...]:
        """Return the entries not yet included in a Persist, and assign them to `ticket`."""
        if self.submitted == self.last:
            return ()
        entries = tuple(self.window[self.submitted + 1 - self.window_first :])
        assert not self.pending or self.pending[-1][0] < ticket, (self.pending, ticket)
        self.submitted = self.last
        self.pending.append([ticket, self.last])
        return entries

    def acknowledge(self, ticket: int) -> None:
        """Record that all writes up to `ticket` are synced."""
        pending = self.pending
        while pending and pending[0][0] <= ticket:
            self.durable = max(self.durable, pending.popleft()[1])
        if self.repairing:
            for index in [i for i, repair_ticket in self.repairing.items() if repair_ticket <= ticket]:
                self.clear_corruption(index)

    def clear_corruption(self, index: int) -> None:
        """Clear the corruption records of an entry that was repaired or removed."""
        self.corrupt.pop(index, None)
        self.repairing.pop(index, None)
        self.compacted_by_peer.discard(index)


def clip(pending: deque[list[int]], last: int) -> None:
    """Limit pending writes to `last`, because the entries after it are being replaced."""
    for write in pending:
        write[1] = min(write[1], last)
