"""The steps of a run, either now or as of an earlier event.

Earlier states are folded from the run's history. Replaying commands would be exact in every detail, but the log is
compacted while the history is not. The fold has to infer one thing: a retry resets steps without recording an event.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from graft.engine.driver.state.paths import Paths
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.effects import HistoryEvent
from graft.engine.records import NONE, UNDO, Run, Scope, Step, run_key, step_key
from graft.errors import StoreCorrupt
from graft.service.queries.run_views import SEQUENCE_BITS
from graft.statuses import FINAL, MANUAL, PAUSES, STATUSES

Checkpoint = Callable[[], Awaitable[None]]
CHECKPOINT_ROWS: Final = 2000  # a few milliseconds of work


class Pacer:
    """A counter of scanned rows that tells when a checkpoint is due."""

    def __init__(self, checkpoint: Checkpoint) -> None:
        self.checkpoint, self._rows = checkpoint, 0

    def is_due(self, rows: int = 1) -> bool:
        self._rows = self._rows + rows if self._rows < CHECKPOINT_ROWS else rows
        return self._rows >= CHECKPOINT_ROWS


class StepHead(msgspec.Struct, array_like=True, gc=False):
    """The leading fields of a stored `Step`, which decode much faster than the whole record."""

    version: int
    run: int
    scope: int
    ordinal: int
    status: str


_decode_head = msgspec.msgpack.Decoder(StepHead).decode


class RunState:
    """The current records of a run, as a `PathSource`."""

    def __init__(self, view: StateView, values: Values, run: Run) -> None:
        self.view, self.values, self.run = view, values, run
        self.graph, self.items, self.call_name = values.graph, values.items, values.call_name

    def resolve(self, path: str) -> tuple[int, int] | None:
        """Return the scope and the ordinal of a step, which may not have started."""
        key = Paths(self).resolve(self.run.no, path)
        return None if key is None else key[1:]

    def scope(self, run: int, no: int) -> Scope:
        return self.values.scope(run, no)

    def step(self, run: int, scope: int, ordinal: int) -> Step | None:
        step = self.values.step(run, scope, ordinal)
        return None if step is None or step.earlier else step

    def steps(self, scope: Scope) -> Iterator[Step]:
        return (step for step in self.view.steps_in(scope.run, scope.no) if not step.earlier)

    def statuses(self, scope: Scope, start: int = 0, *, reverse: bool = False) -> Iterator[tuple[int, str]]:
        """Yield the ordinal and the status of each item that has a record."""
        low, high = step_key(scope.run, scope.no, start), step_key(scope.run, scope.no, UNDO)
        for _, data in self.view.pages("steps", low, high, group=run_key(scope.run), reverse=reverse):
            head = _decode_head(data)
            if head.ordinal >= scope.retained_bound or self.step(scope.run, scope.no, head.ordinal):
                yield head.ordinal, head.status


class _PastStep(msgspec.Struct, gc=False):
    """The fields of a `Step` that its events determine, and the generation of the latest one."""

    status: str = "pending"
    reason: str = ""
    attempt: int = 0
    started_wall: int = 0
    ended_wall: int = 0
    child: int = NONE
    generation: int = 0


class PastState(RunState):
    """The records of a run as of the event `seq`, once `load` has returned."""

    def __init__(self, view: StateView, values: Values, run: Run) -> None:
        initial = replace(run, error=None, out=0, pause_note="", paused="", generation=1, cost=0.0, tolerated=0)
        initial.pauses = tuple(pause for pause in run.pauses if pause[1])
        super().__init__(view, values, initial)
        self.seq = 0
        self._current = run
        self._steps: dict[int, dict[int, _PastStep]] = {0: {}}
        self._reopened = 0  # the latest generation that followed a finished one

    async def load(self, at: int, pacer: Pacer) -> None:
        """Apply the events up to `at`, and at least the first."""
        for batch in self.view.history(self._current):
            for seq, event in enumerate(batch.events, batch.index << SEQUENCE_BITS):
                if seq <= at or not self.seq:
                    self._apply(event, batch.wall)
                    self.seq = seq
                elif not self._look_ahead(event):
                    self._drop_reset_steps()
                    return
            if pacer.is_due(len(batch.events)):
                await pacer.checkpoint()
        self._drop_reset_steps()
        if self.run.generation > 1:
            await self._drop_deleted_steps(pacer)

    def _apply(self, event: HistoryEvent, wall: int) -> None:
        if event.ordinal == NONE:
            self._apply_to_run(event, wall)
        elif event.kind in STATUSES:
            self._apply_to_step(event, wall)

    def _apply_to_run(self, event: HistoryEvent, wall: int) -> None:
        run = self.run
        if event.kind in STATUSES:
            if event.attempt > run.generation and run.status in FINAL:
                self._drop_reset_steps()
                self._reopened = event.attempt
            run.status, run.reason, run.generation = event.kind, event.reason, event.attempt
            run.ended_wall, run.paused = (wall, "") if event.kind in FINAL else (0, run.paused)
        elif event.kind == "paused":
            run.paused = event.reason if event.reason in PAUSES else MANUAL
        elif event.kind == "resumed":
            run.paused = ""

    def _apply_to_step(self, event: HistoryEvent, wall: int) -> None:
        steps = self._steps.get(event.scope)
        if steps is None:
            steps = self._open_scope(event.scope)
        step = steps.get(event.ordinal)
        if step is None or (step.status in FINAL and not self._is_reopening(event)):
            self._drop(event.scope, event.ordinal)
            step = steps[event.ordinal] = _PastStep()
        step.status, step.reason, step.attempt = event.kind, event.reason, event.attempt
        step.generation, step.ended_wall = self.run.generation, wall if event.kind in FINAL else 0
        if not step.started_wall and event.kind not in ("pending", "ready", "skipped", "cancelled"):
            step.started_wall = wall

    def _is_reopening(self, event: HistoryEvent) -> bool:
        """Return whether a finished step continues with its scope, instead of starting from scratch."""
        return event.kind == "running" and event.reason == self.run.reason != ""

    def _open_scope(self, no: int) -> dict[int, _PastStep]:
        with suppress(StoreCorrupt):  # an older release dropped its scope on retry
            scope = self.values.scope(self.run.no, no)
            if parent := self._steps.get(scope.parent_scope, {}).get(scope.parent_ordinal):
                parent.child = no
        return self._steps.setdefault(no, {})

    def _drop(self, scope: int, ordinal: int) -> None:
        step = self._steps[scope].pop(ordinal, None)
        if step is not None and step.child in self._steps:
            for inner in list(self._steps[step.child]):
                self._drop(step.child, inner)
            del self._steps[step.child]

    # Steps that a retry or an upgrade has reset

    def _look_ahead(self, event: HistoryEvent) -> bool:
        """Drop an old step that runs again later in this generation. Return whether to continue."""
        generation = self.run.generation
        if generation == 1 or (event.ordinal == NONE and event.attempt > generation):
            return False
        step = self._steps.get(event.scope, {}).get(event.ordinal)
        if step is not None and self._is_old(step) and event.kind in STATUSES:
            if self._is_reopening(event):
                self._apply_to_step(event, step.ended_wall)  # part of the same command as the retry
            else:
                self._drop(event.scope, event.ordinal)
        return True

    def _is_old(self, step: _PastStep) -> bool:
        return step.generation < self.run.generation and step.status in FINAL

    def _drop_reset_steps(self, no: int = 0) -> None:
        """Drop what `graft.engine.operations.reopen` resets in a reopened scope, even if it never ran again."""
        if not self._reopened:
            return
        steps, scope = self._steps[no], self.values.scope(self.run.no, no)
        old = {ordinal for ordinal, step in steps.items() if step.generation < self._reopened}
        reset = {ordinal for ordinal in old if steps[ordinal].status != "succeeded"}
        if scope.history is not None:  # only later events and the store tell which calls were rewound
            reset = {ordinal for ordinal in old if not scope.is_call(ordinal)}
        elif scope.kind == "body":
            graph = self.graph(scope)
            reset |= graph.descendants(set(graph.body) - (old - reset))
        elif scope.kind == "loop":
            first = min(set(range(len(steps) + 1)) - (old - reset))
            reset |= {ordinal for ordinal in old if ordinal > first}
        for ordinal in old & {*reset, UNDO}:
            self._drop(no, ordinal)
        for ordinal in steps.keys() - old:
            if steps[ordinal].child in self._steps:
                self._drop_reset_steps(steps[ordinal].child)

    async def _drop_deleted_steps(self, pacer: Pacer) -> None:
        """In the current generation, drop the old steps that the store no longer has."""
        for no, steps in list(self._steps.items()):
            for ordinal, step in list(steps.items()):
                if no in self._steps and self._is_old(step):
                    current = super().step(self.run.no, no, ordinal)
                    if current is None or current.status != step.status:
                        self._drop(no, ordinal)
                if pacer.is_due():
                    await pacer.checkpoint()

    # Records

    def scope(self, run: int, no: int) -> Scope:
        scope = super().scope(run, no)
        owner = self._steps.get(scope.parent_scope, {}).get(scope.parent_ordinal) or self.run
        steps = [step for ordinal, step in self._steps.get(no, {}).items() if ordinal != UNDO]
        finished = sum(step.status in FINAL for step in steps)
        return replace(
            scope,
            status="ended" if owner.status in FINAL else "running",
            created=len(steps),
            open=len(steps) - finished,
            remaining=max(0, scope.total - finished),
            plain=0,
        )

    def step(self, run: int, scope: int, ordinal: int) -> Step | None:
        past = self._steps.get(scope, {}).get(ordinal)
        if past is None:
            return None
        step = Step(run, scope, ordinal, past.status, past.reason, past.attempt, child=past.child)
        step.started_wall, step.ended_wall = past.started_wall, past.ended_wall
        return step

    def steps(self, scope: Scope) -> Iterator[Step]:
        return filter(None, (self.step(scope.run, scope.no, ordinal) for ordinal in self._steps.get(scope.no, ())))

    def statuses(self, scope: Scope, start: int = 0, *, reverse: bool = False) -> Iterator[tuple[int, str]]:
        steps = self._steps.get(scope.no, {})
        return ((i, steps[i].status) for i in sorted(steps, reverse=reverse) if start <= i != UNDO)
