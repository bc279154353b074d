"""Tracing on a member: attempts receive their trace context, and the leader exports the traces of finished runs."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import trio

from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.effects import Happened
from graft.interfaces import Counter, Instruments
from graft.member.server.monitoring.spans import Position, Span, ends_run, run_spans, span_id, starts_attempt, trace_id
from graft.worker.assignment import Assignment

log = logging.getLogger("graft.server.monitoring.tracing")

DROPPED: Final = Counter("graft_traces_dropped_total", "Traces that were not exported completely.")
MAX_PENDING_RUNS: Final = 10_000
BATCH_SPANS: Final = 512  # a batch is sent once it has this many


class Tracer(MemberObserver):
    """An observer that exports traces. `export` runs in a thread, and returns whether it succeeded."""

    def __init__(
        self, host: Host, cluster: str, ratio: float, export: Callable[[Sequence[Span]], bool], instruments: Instruments
    ) -> None:
        self._host, self._cluster, self._ratio = host, cluster, ratio
        self._export, self._instruments = export, instruments
        self._pending = deque[tuple[int, int, int]]()  # run number, trace id, and the log index of the run's end
        self._batch: list[Span] = []
        self._last_dropped = 0  # a trace id
        self._wakeup, self._exporting = trio.Event(), trio.Lock()
        self._starts: dict[int, _AttemptStarts] = {}  # by run, as of the log index `_starts_at`
        self._starts_at = 0

    def _is_sampled(self, trace: int) -> bool:
        return trace < self._ratio * (1 << 128)

    def traceparent(self, assignment: Assignment) -> str:
        """Return the W3C trace context of a running attempt."""
        host, number, position = self._host, assignment.key[0], assignment.key[1:]
        if self._starts_at != host.engine.applied:
            self._starts, self._starts_at = {}, host.engine.applied
        starts = self._starts.get(number)
        if starts is None:
            history = host.view.history_before(host.values.run(number), host.engine.applied + 1)
            starts = self._starts[number] = _AttemptStarts(history)
        trace = trace_id(self._cluster, number, assignment.run_id)
        span = span_id(trace, "attempt", starts.index_of(position), position)
        return f"00-{trace:032x}-{span:016x}-{self._is_sampled(trace):02x}"

    def run_changed(self, batch: Happened) -> None:
        if not (self._host.driver.leads and any(map(ends_run, batch.events))):
            return
        trace = trace_id(self._cluster, batch.run, batch.run_id)
        if not self._is_sampled(trace):
            return
        if len(self._pending) < MAX_PENDING_RUNS:
            self._pending.append((batch.run, trace, batch.index))
            self._wakeup.set()
        else:
            self._instruments.add(DROPPED)

    async def run(self) -> None:
        """Export traces until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            await self.flush()

    async def flush(self) -> None:
        """Export the traces of all runs that have finished."""
        async with self._exporting:
            while self._pending:
                number, trace, index = self._pending.popleft()
                if not await self._add_run(number, trace, index):
                    self._drop(trace)
            await self._send()

    async def _add_run(self, number: int, trace: int, index: int) -> bool:
        """Add a run's spans to the outgoing batches. Return False if it was removed or a batch was lost."""
        host = self._host
        if (run := host.view.run(number)) is None:
            return False
        self._last_dropped = 0
        try:
            for spans in run_spans(host.view, host.values, run, trace, index):
                self._batch += spans
                if len(self._batch) >= BATCH_SPANS and not await self._send():
                    return False
                await trio.lowlevel.checkpoint()
        except Exception:  # tracing must not stop the member
            if host.view.run(number) is not None:
                log.exception("cannot build the trace of run %s", run.id)
            return False
        return host.view.run(number) is not None

    async def _send(self) -> bool:
        batch, self._batch = self._batch, []
        try:
            if not batch or await trio.to_thread.run_sync(self._export, batch, abandon_on_cancel=True):
                return True
        except Exception as error:  # such as an unreadable certificate, which must not stop the member
            log.warning("cannot export traces: %s", error)
        for trace in dict.fromkeys(span.trace for span in batch):
            self._drop(trace)
        return False

    def _drop(self, trace: int) -> None:
        if trace != self._last_dropped:
            self._last_dropped = trace
            self._instruments.add(DROPPED)


class _AttemptStarts:
    """The log indexes at which a run's latest attempts started, read on demand from a history that is newest first."""

    def __init__(self, history: Iterator[Happened]) -> None:
        self._history = history
        self._indexes: dict[Position, int] = {}

    def index_of(self, position: Position) -> int:
        while position not in self._indexes and (batch := next(self._history, None)) is not None:
            for event in filter(starts_attempt, batch.events):
                self._indexes.setdefault((event.scope, event.ordinal), batch.index)
        return self._indexes.get(position, 0)
