"""S25: flow-control counters match the outstanding work, and return to zero when idle.

A leak stays invisible until its budget is exhausted, and then shows only as a slow or overloaded cluster. So the
counters are compared with an independent tally, and checked again in the recovery phase (`describe_leaks`).
"""

from __future__ import annotations

from collections import deque

from graft.raft import events as ev
from graft.raft.effects import AnswerRead, ApplyEntries, ReadEntries, RefuseRead
from graft.raft.log import OVERHEAD_BYTES
from graft.raft.messages import AppendEntries, Message
from graft.raft.records import Entry
from graft.raft.replication.progress import Progress
from tests.simulators.raft.checks.invariants import Violation
from tests.simulators.raft.oracles.retention import RetentionOracle
from tests.simulators.raft.process import SimulatedProcess


def size_of(entry: Entry) -> int:
    """Return the bytes that an entry counts against each budget."""
    return len(entry.data) + OVERHEAD_BYTES


class BudgetOracle:
    """The flow-control oracle.

    `_applying` holds (last index, bytes) per unapplied batch; `_sent` maps follower -> last index -> append sizes.
    """

    def __init__(self, process: SimulatedProcess, retention: RetentionOracle) -> None:
        self.process, self._retention = process, retention
        self._applying: deque[tuple[int, int]] = deque()
        self._store_reads: set[int] = set()
        self._client_reads: set[int] = set()
        self._term = 0
        self._sent: dict[str, dict[int, set[int]]] = {}

    def before_event(self, event: ev.Event) -> None:
        if type(event) is ev.EntriesRead:
            self._store_reads.discard(event.read)
        elif type(event) is ev.ReadRequested:
            self._client_reads.add(event.request)
        elif type(event) is ev.EntriesApplied:
            self._applied(event.index)
        elif type(event) is ev.Persisted:
            self._applied(event.applied)

    def on_apply(self, effect: ApplyEntries) -> None:
        self._applying.append((effect.entries[-1].index, sum(map(size_of, effect.entries))))

    def _applied(self, index: int) -> None:
        while self._applying and self._applying[0][0] <= index:
            self._applying.popleft()

    def on_read(self, effect: ReadEntries) -> None:
        self._store_reads.add(effect.read)

    def on_response(self, effect: AnswerRead | RefuseRead) -> None:
        if not self._client_reads.issuperset(effect.requests):
            raise Violation("S25", f"{self.process.identity} responded twice: {effect}")
        self._client_reads.difference_update(effect.requests)

    def on_switch(self) -> None:
        """Drop the unapplied batches, which the snapshot supersedes."""
        self._applying.clear()

    def on_send(self, message: Message) -> None:
        if type(message) is AppendEntries and message.entries:
            if self._term != message.term:
                self._term = message.term
                self._sent.clear()
            sent = self._sent.setdefault(message.target, {})
            sent.setdefault(message.entries[-1].index, set()).add(sum(map(size_of, message.entries)))

    def describe_leaks(self) -> str:
        """Describe the counters that are nonzero on an idle member, or return ""."""
        process, state = self.process, self.process.raft.state
        counted = {
            "uncommitted bytes": state.lead.uncommitted_bytes,
            "unapplied bytes": state.applying_bytes,
            "store reads": len(state.store_reads),
            "reads": len(state.reads_waiting) + len(state.follower_reads) + (state.lead.read_round is not None),
            "writes": len(state.log.pending) + len(state.log.repairing) + len(state.log.repaired),
            "transfers": (state.lead.transfer is not None) + (state.handover is not None),
            "changes": (state.lead.change_request is not None) + (state.lead.version_request is not None),
            "departing members": len(state.lead.departing),
        }
        leaks = [f"{count} {name}" for name, count in counted.items() if count]
        leaks += self._follower_leaks()
        needs_snapshot = any(progress.state == "snapshot" for progress in state.lead.progress.values())
        files = process.disk.snapshots.exported
        if files != sorted(meta.id for meta in state.snapshots) or (files and not needs_snapshot):
            leaks.append(f"snapshots {files}")
        if state.taking_snapshot is not None and not needs_snapshot:
            leaks.append("a snapshot export")
        return f"{process.id} still counts {', '.join(leaks)}" if leaks else ""

    def _follower_leaks(self) -> list[str]:
        """Describe leaks in the progress of connected followers."""
        context, state = self.process.context, self.process.raft.state
        healed = context.core if self.process.id in context.core else []
        leaks = []
        for id, progress in state.lead.progress.items():
            watch = context.running.get(id)
            if id in healed and (watch and watch.identity[1]) == state.view.incarnations.get(id):
                counts = (len(progress.inflight), progress.inflight_bytes, progress.reading)
                if any(counts) or progress.state != "replicate":
                    leaks.append(f"{counts} for {id} in state {progress.state}")
        return leaks

    def after_event(self, event: ev.Event) -> None:
        if type(event) is not ev.DeadlinePassed:
            return
        for problem in (
            self._check_log(),
            self._check_applier(),
            self._check_reads(),
            self._check_uncommitted(),
            self._check_windows(),
        ):
            if problem:
                raise Violation("S25", f"{self.process.identity} {problem}")

    def _check_log(self) -> str:
        log = self.process.raft.state.log
        cached = sum(map(size_of, log.window))
        if log.window_bytes != cached:
            return f"counts {log.window_bytes} cached log bytes, expected {cached}"
        if cached > log.max_window_bytes and log.window_first <= min(log.durable, log.last):
            return f"caches {cached} log bytes without evicting synced entries"
        if log.appended_bytes != self._retention.appended_bytes:
            return f"counts {log.appended_bytes} appended bytes, expected {self._retention.appended_bytes}"
        if log.pending and log.pending[0][0] <= self.process.raft.state.synced:
            return f"waits for {log.pending[0]}, which is synced"
        return ""

    def _check_applier(self) -> str:
        state = self.process.raft.state
        expected = sum(size for _, size in self._applying)
        if (state.applying_bytes, len(state.applying_sizes)) != (expected, len(self._applying)):
            return f"counts {state.applying_bytes} unapplied bytes, expected {expected}"
        return ""

    def _check_reads(self) -> str:
        state = self.process.raft.state
        if not state.store_reads.keys() <= self._store_reads:
            return (
                f"waits for store reads {sorted(state.store_reads)}, but only {sorted(self._store_reads)} are pending"
            )
        if state.reading_apply and not any(purpose.kind == "apply" for purpose in state.store_reads.values()):
            return "waits for entries to apply, but no read is pending"
        waiting = [*state.reads_waiting, *(state.lead.read_round.reads if state.lead.read_round is not None else ())]
        tracked = {read.request for read in waiting if not read.source}
        tracked.update(request for requests, _ in state.follower_reads.values() for request in requests)
        if tracked != self._client_reads:
            return f"tracks reads {sorted(tracked)}, expected {sorted(self._client_reads)}"
        return ""

    def _check_uncommitted(self) -> str:
        """Check that only a leader counts uncommitted bytes, and only for its own term."""
        state, watch, ledger = self.process.raft.state, self.process.watch, self.process.ledger
        total = 0
        if self.process.leading:
            for index in range(watch.last, watch.commit, -1):
                if watch.term_at(index) != watch.term:
                    break
                total += len(ledger.entries[index, watch.term][1]) + OVERHEAD_BYTES
        if state.lead.uncommitted_bytes != total or bool(state.lead.uncommitted) != bool(total):
            return f"counts {state.lead.uncommitted_bytes} uncommitted bytes, expected {total}"
        return ""

    def _check_windows(self) -> str:
        for progress in self.process.raft.state.lead.progress.values():
            problem = self._check_window(progress)
            if problem:
                return f"{problem} (follower {progress.id})"
        return ""

    def _check_window(self, progress: Progress) -> str:
        """Check that everything counted as in flight was sent and is unacknowledged."""
        counted = sum(size for _, size in progress.inflight)
        if progress.inflight_bytes != counted:
            return f"counts {progress.inflight_bytes} bytes in flight, expected {counted}"
        sent = self._sent.get(progress.id, {})
        for last, size in progress.inflight:
            if last <= progress.match or size not in sent.get(last, ()):
                detail = f"match index is {progress.match}, sizes sent: {sent.get(last)}"
                return f"counts {size} bytes up to {last} in flight; {detail}"
        if progress.reading and progress.reading not in self.process.raft.state.store_reads:
            return f"waits for read {progress.reading}, which is not pending"
        unacked = progress.chunk_next - progress.chunk_acked
        limit = min(self.process.raft.state.config.max_chunks_in_flight, -(-unacked // self.process.plan.chunk_bytes))
        if progress.state == "snapshot" and not 0 <= progress.chunks <= limit:
            return f"counts {progress.chunks} chunks in flight for {unacked} unacknowledged bytes"
        return ""
