"""The part of the census (`graft.engine.census`) that counts the steps in memory by named queue.

A step *waits in* its queue while it lacks only a worker, a slot or a pool. The slot lanes count those on disk.
"""

from __future__ import annotations

from typing import NamedTuple

from graft.engine.records import Run, Step
from graft.engine.scheduler.ordered import Ordered
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.apps import release_of
from graft.plan.calls import is_function
from graft.plan.named_queues import DEFAULT_QUEUE, AppQueue
from graft.statuses import FINAL


class QueueSteps:
    """The steps of one queue. Those that are `waiting` are numbered by `Step.queued_at`."""

    def __init__(self) -> None:
        self.waiting: Ordered[StepKey, None] = Ordered()
        self.running: set[StepKey] = set()


class _Entry(NamedTuple):
    """The queues under which the steps of a run are listed, and the fields of the run that this depends on."""

    app: str
    plan: str
    is_paused: bool
    steps: dict[StepKey, AppQueue]


class QueueCensus:
    """The steps of each queue. Invariant: every entry of `queues` has a step."""

    def __init__(self) -> None:
        self.queues: dict[AppQueue, QueueSteps] = {}
        self._entries: dict[int, _Entry] = {}

    def update_run(self, s: State, no: int) -> None:
        run = s.runs.get(no)
        entry = self._entries.get(no)
        if entry is not None:
            if run is not None and _is_current(entry, run):
                return
            del self._entries[no]
            for key, queue in entry.steps.items():
                self._remove(key, queue)
        if run is None or run.status in FINAL or (release := release_of(run.name, run.base)) is None:
            return
        self._entries[no] = _Entry(release.app, run.plan, bool(run.paused), {})
        for step in s.steps_of_run(no):
            self.update_step(s, (no, step.scope, step.ordinal))

    def update_step(self, s: State, key: StepKey) -> None:
        entry = self._entries.get(key[0])
        if entry is None:
            return  # If its run is new, that adds all its steps.
        if (previous := entry.steps.pop(key, None)) is not None:
            self._remove(key, previous)
        step = s.steps.get(key)
        if step is None or not (step.member or (_lacks_slot(step) and not entry.is_paused)):
            return
        node = s.node_of(step)
        if is_function(node):
            return
        queue = AppQueue(entry.app, s.queue_of(step, node) or DEFAULT_QUEUE)
        entry.steps[key] = queue
        if queue not in self.queues:
            self.queues[queue] = QueueSteps()
        if step.member:
            self.queues[queue].running.add(key)
        else:
            self.queues[queue].waiting.put(key, None, step.queued_at)

    def _remove(self, key: StepKey, queue: AppQueue) -> None:
        steps = self.queues[queue]
        if key in steps.running:
            steps.running.remove(key)
        else:
            steps.waiting.remove(key)
        if not (steps.running or steps.waiting):
            del self.queues[queue]


def _is_current(entry: _Entry, run: Run) -> bool:
    return run.status not in FINAL and (entry.plan, entry.is_paused) == (run.plan, bool(run.paused))


def _lacks_slot(step: Step) -> bool:
    if step.status == "queued":
        return not step.waits_for
    return State.is_stranded(step)
