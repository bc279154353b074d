"""The extraction of measurements from a run's history.

Step records would be cheaper to read, but their times include queueing, backoff and earlier attempts.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from graft.api.inspection import ITEM_COUNT, RESULT_SIZE, SLOW_STEP
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.effects import HistoryEvent
from graft.engine.graph import level_in
from graft.engine.journal import FORGOTTEN
from graft.engine.records import NONE, UNDO, Run, Scope, digest
from graft.plan.artifacts import stored_bytes
from graft.plan.calls import is_function
from graft.plan.codec import encode_action
from graft.reasons import parse_reason
from graft.service.queries.anomalies.baselines import SPAN, Extremes, Sample, Series
from graft.service.queries.inspection.states import Pacer
from graft.statuses import BAD, FINAL, INTERRUPTED, STATUSES

MAX_EVENTS: Final = 20_000  # per run
MAX_ITEMS: Final = 5000  # a wider map would use up the events
MAX_SERIES: Final = 1000  # two per task
BYTES_PER_EVENT: Final = 16 << 10  # reading this much of a result counts as an event
ROWS_PER_EVENT: Final = 5  # for the pacer


class Subject(NamedTuple):
    """The node of a step. `layer` is the map or loop that the step opens, if any."""

    node: str
    definition: int
    layer: str | None = None
    is_measured: bool = True

    def series(self, kind: str) -> Series:
        return Series(kind, self.node, 0 if kind == ITEM_COUNT else self.definition)


class RunProfile:
    """The measurements of a run, up to one generation. `update` reads only the events that are new.

    Attributes:
        samples: Item counts, and the durations and result sizes of successful attempts.
        spans: The time that each node took, including queueing, retries and children.
        running: The start time of each attempt in progress, by scope and ordinal.
        is_partial: True if reading stopped at a size limit.
    """

    def __init__(self, view: StateView, values: Values, run: Run) -> None:
        self._view, self._values, self._run = view, values, run
        self.samples, self.spans = Extremes(), Extremes()
        self.running: dict[tuple[int, int], int] = {}
        self.events, self.is_partial = 0, False
        self._unsuccessful = Extremes()  # may be anomalies, but are no part of a baseline
        self._ready_at: dict[tuple[int, int], int] = {}
        self._scopes: dict[int, Scope] = {}
        self._subjects: dict[tuple[int, int], Subject] = {}
        self._index = 0  # of the last log entry read

    async def update(self, pacer: Pacer) -> None:
        """Read the new events. Concurrent calls are safe."""
        for batch in self._view.history(self._run, self._index):
            self.is_partial |= self.events >= MAX_EVENTS or len(self.samples) >= MAX_SERIES
            if self.is_partial:
                break
            if batch.index > self._index:
                self._index, before = batch.index, self.events
                for event in batch.events:
                    self._record(event, batch.wall)
                if pacer.is_due(ROWS_PER_EVENT * (self.events - before)):
                    await pacer.checkpoint()
        if self.is_partial:
            self.running.clear()
        self._scopes.clear()
        self._subjects.clear()

    def observed(self, now: int | None) -> Extremes:
        """Return `samples` with the unsuccessful attempts and, given the time, the running ones."""
        observed = Extremes(self.samples)
        for series, (_, slowest) in self._unsuccessful.items():
            observed.add(series, slowest)
        if now is not None:
            for step, started_at in self.running.items():
                observed.add(self.subject(*step).series(SLOW_STEP), Sample(now - started_at, step, is_running=True))
        return observed

    def subject(self, scope_no: int, ordinal: int) -> Subject:
        """Return the node of a step, which may not have started."""
        scope = self._scope(scope_no)
        key = scope_no, ordinal if scope.node == NONE or ordinal == UNDO else scope.node
        if key not in self._subjects:
            self._subjects[key] = self._find_subject(scope, key[1])
        return self._subjects[key]

    def _scope(self, no: int) -> Scope:
        if no not in self._scopes:
            self._scopes[no] = self._values.scope(self._run.no, no)
        return self._scopes[no]

    def _find_subject(self, scope: Scope, ordinal: int) -> Subject:
        parent = "" if scope.parent_scope == NONE else self.subject(scope.parent_scope, scope.parent_ordinal).node
        nodes = self._values.graph(scope).nodes
        if ordinal >= len(nodes):  # the step that undoes the scope
            return Subject(parent, 0)
        node = nodes[ordinal]
        if is_function(node) or node is FORGOTTEN:  # a function's time is that of its calls
            return Subject(parent, 0, is_measured=False)
        prefix = parent if scope.node == NONE else parent.rpartition("/")[0]
        path, layer = f"{prefix}/{node.name}".lstrip("/"), node.layer(level_in(scope, node))
        if node.action.is_scope:  # its action is a block number, which unrelated edits change
            return Subject(path, 0, layer)
        definition = digest(encode_action(node.action) + node.executor.encode())
        return Subject(path, definition, layer)

    def _record(self, event: HistoryEvent, at: int) -> None:
        self.events += 1
        step = event.scope, event.ordinal
        if (event.kind, event.reason) == ("paused", INTERRUPTED):
            self.running.clear()  # their durations would include the downtime
        if event.ordinal >= UNDO or event.kind not in STATUSES or self._is_superseded(step, at):
            return
        scope, subject = self._scope(event.scope), self.subject(*step)
        if not subject.is_measured:
            return
        if scope.added:  # the attempt that added these nodes is over, although its step is still running
            self._end_attempt((scope.parent_scope, scope.parent_ordinal), at, self.samples)
        if scope.node == NONE:
            self._ready_at.setdefault(step, at)
            if event.kind in FINAL:
                self.spans.add(subject.series(SPAN), Sample(max(0, at - self._ready_at.pop(step)), step))
        if event.kind == "running" and event.attempt:
            self.running.setdefault(step, at)
        elif step in self.running:
            self._record_outcome(subject, event, at)
        elif subject.layer == "map" and event.kind == "running" and scope.of == NONE:
            self._record_items(subject, step)

    def _is_superseded(self, step: tuple[int, int], at: int) -> bool:
        """Return whether an event may belong to a definition of the step that an upgrade replaced."""
        if not self._run.previous_plans:
            return False
        record = self._values.step(self._run.no, *step)
        return record is None or record.earlier or not 0 < (record.started_wall or record.ended_wall) <= at

    def _record_outcome(self, subject: Subject, event: HistoryEvent, at: int) -> None:
        step = event.scope, event.ordinal
        if event.kind == "succeeded" and parse_reason(event.reason).kind != "cached":
            self._end_attempt(step, at, self.samples)
            if (result := self._view.out(self._run.no, *step)) is not None:
                self.events += len(result) // BYTES_PER_EVENT
                self.samples.add(subject.series(RESULT_SIZE), Sample(len(result) + stored_bytes(result), step))
        elif event.kind in (*BAD, "backing_off", "cancelling") or parse_reason(event.reason).subkind == "exhausted":
            self._end_attempt(step, at, self._unsuccessful)
        else:  # cached, skipped or lost
            del self.running[step]

    def _end_attempt(self, step: tuple[int, int], at: int, target: Extremes) -> None:
        if (started_at := self.running.pop(step, None)) is not None:
            target.add(self.subject(*step).series(SLOW_STEP), Sample(max(0, at - started_at), step))

    def _record_items(self, subject: Subject, step: tuple[int, int]) -> None:
        record = self._values.step(self._run.no, *step)
        if record is not None and record.child != NONE:
            total = self._scope(record.child).total
            self.samples.add(subject.series(ITEM_COUNT), Sample(total, step))
            self.is_partial |= total > MAX_ITEMS
