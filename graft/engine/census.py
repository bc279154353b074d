"""An index of the unfinished runs in memory by flow and condition, so that a reader visits only those that it shows.

Shelved runs are not in it, since their lanes serve the same purpose. No command depends on it, and it is not stored.
It is built for the first reader, and then follows the records that await write-back, whose number is bounded.
Maintaining it at each transition instead would slow down the engines that nobody reads.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Iterator, Mapping
from enum import StrEnum, auto
from itertools import chain
from typing import Final, NamedTuple

from graft.engine.operations.releases import awaits_code
from graft.engine.queue_census import QueueCensus, QueueSteps
from graft.engine.records import Run, Step
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.apps import AppRelease, release_of
from graft.plan.named_queues import AppQueue
from graft.reasons import parse_reason
from graft.statuses import FINAL, INTERRUPTED


class Topic(StrEnum):
    """A condition of a run, or of at least one of its steps."""

    # Every run has exactly one of these: its `Run.activity`.
    QUEUED = auto()
    RUNNING = auto()
    WAITING = auto()
    UNCOUNTED = ""

    PAUSED = auto()
    INTERRUPTED = auto()
    CANCELLING = auto()
    NOT_STARTED = auto()
    OVERDUE = auto()  # A scheduled run has not started.

    APPROVAL = auto()
    SIGNAL = auto()
    STRANDED = auto()
    UNCERTAIN = auto()
    OUT_OF_RETRIES = auto()
    AWAITS_CODE = auto()


ACTIVITIES: Final = (Topic.QUEUED, Topic.RUNNING, Topic.WAITING, Topic.UNCOUNTED)


class Group:
    """The runs of one flow and release that have a topic.

    Attributes:
        runs: Their numbers, in ascending order.
        steps: The number of their steps that have the topic.
    """

    def __init__(self, flow: str, release: AppRelease | None, topic: Topic) -> None:
        self.flow = flow
        self.release = release
        self.topic = topic
        self.runs: list[int] = []
        self.steps = 0
        self._steps_by_run = Counter[int]()

    def add(self, run: int) -> None:
        if run not in self._steps_by_run:
            insort(self.runs, run)
        self._steps_by_run[run] += 1
        self.steps += 1

    def remove(self, run: int) -> None:
        self._steps_by_run[run] -= 1
        self.steps -= 1
        if not self._steps_by_run[run]:
            del self._steps_by_run[run]
            del self.runs[bisect_left(self.runs, run)]

    def newest(self, below: int | None) -> Iterator[int]:
        """Yield the runs with numbers under `below`, newest first."""
        end = len(self.runs) if below is None else bisect_left(self.runs, below)
        return map(self.runs.__getitem__, reversed(range(end)))


class _Entry(NamedTuple):
    """The topics under which a run and its steps are listed."""

    flow: str
    release: AppRelease | None
    topics: list[Topic]
    steps: dict[StepKey, Topic]


class Census:
    """The groups of one engine. Invariant: none is empty."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, AppRelease | None, Topic], Group] = {}
        self._entries: dict[int, _Entry] = {}
        self._queues = QueueCensus()
        self._epoch: int | None = None  # the `State.epoch` that it reflects, once it is built

    def groups(self, s: State, topics: tuple[Topic, ...]) -> list[Group]:
        """Return the groups with any of these topics. They are valid until the next entry is applied."""
        self._refresh(s)
        return [group for group in self._groups.values() if group.topic in topics]

    def queues(self, s: State) -> Mapping[AppQueue, QueueSteps]:
        """Return the steps of each named queue that has any. They are valid until the next entry is applied."""
        self._refresh(s)
        return self._queues.queues

    def _refresh(self, s: State) -> None:
        if self._epoch is None:
            self._epoch = s.epoch
            for no in sorted(s.runs):
                self._update_run(s, no)
                self._queues.update_run(s, no)
        self.update(s)

    def update(self, s: State) -> None:
        """Take in the changed records. Call this before a drain forgets them."""
        if self._epoch in (None, s.epoch):
            return
        self._epoch = s.epoch
        for record in chain(s.previewed, s.dirty):
            if type(record) is Run:
                self._update_run(s, record.no)
                self._queues.update_run(s, record.no)
            elif type(record) is Step:
                key = (record.run, record.scope, record.ordinal)
                self._update_step(s, key)
                self._queues.update_step(s, key)

    def _update_run(self, s: State, no: int) -> None:
        run = s.runs.get(no)
        if run is None or run.status in FINAL:
            self._remove_run(no)
            return
        release = release_of(run.name, run.base)
        entry = self._entries.get(no)
        if entry is None or (entry.flow, entry.release) != (run.name, release):
            self._remove_run(no)
            entry = _Entry(run.name, release, [], {})
            self._entries[no] = entry
            for key in s.keys_of_run.get(no, ()):
                if len(key) == 3:
                    self._update_step(s, key)
        topics = list(_run_topics(run))
        if topics != entry.topics:
            for topic in topics:
                self._enter(entry, topic, no)
            for topic in entry.topics:
                self._leave(entry, topic, no)
            entry.topics[:] = topics

    def _remove_run(self, no: int) -> None:
        if (entry := self._entries.pop(no, None)) is not None:
            for topic in chain(entry.topics, entry.steps.values()):
                self._leave(entry, topic, no)

    def _update_step(self, s: State, key: StepKey) -> None:
        entry = self._entries.get(key[0])
        if entry is None:
            return  # If its run is new, that adds all its steps.
        old = entry.steps.pop(key, None)
        new = _step_topic(s, s.steps[key]) if key in s.blocked else None
        if new is not None:
            entry.steps[key] = new
            self._enter(entry, new, key[0])
        if old is not None:
            self._leave(entry, old, key[0])

    def _enter(self, entry: _Entry, topic: Topic, run: int) -> None:
        key = (entry.flow, entry.release, topic)
        if key not in self._groups:
            self._groups[key] = Group(*key)
        self._groups[key].add(run)

    def _leave(self, entry: _Entry, topic: Topic, run: int) -> None:
        key = (entry.flow, entry.release, topic)
        self._groups[key].remove(run)
        if not self._groups[key].runs:
            del self._groups[key]


def _run_topics(run: Run) -> Iterator[Topic]:
    yield Topic(run.activity)
    if run.paused:
        yield Topic.INTERRUPTED if run.paused == INTERRUPTED else Topic.PAUSED
    if run.status == "cancelling":
        yield Topic.CANCELLING
    if run.status == "queued":
        yield Topic.NOT_STARTED
        if run.schedule and not (run.backfill or run.paused):
            yield Topic.OVERDUE


def _step_topic(s: State, step: Step) -> Topic | None:
    if step.status == "uncertain":
        return Topic.UNCERTAIN
    if s.is_stranded(step):
        return Topic.STRANDED
    if s.is_parked(step):
        return Topic.AWAITS_CODE if awaits_code(step, s.node_of(step)) else Topic.OUT_OF_RETRIES
    if not step.awaits_answer or parse_reason(step.reason).subkind == "request":
        return None
    return Topic.SIGNAL if parse_reason(step.reason).kind == "signal" else Topic.APPROVAL
