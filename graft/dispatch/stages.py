"""The mechanics of the dispatch pipeline. `graft.dispatch.pipeline` lists its stages.

An attempt passes through each stage's `prepare` on its way to a worker, and its outcome passes through their `finish`
in reverse order. Stages never block, because attempts start while the log is applied. One that needs time returns a
`Wait`, and the pipeline deals with the cancellations and duplicate starts that arrive meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from math import inf
from typing import NamedTuple, Protocol

import trio
from attrs import Factory, define

from graft.dispatch.step_sync import StepSync
from graft.engine.driver.host import AttemptRunner
from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.caller import CallerEnvironment


@define(eq=False)
class Attempt:
    """An attempt in the pipeline. Stages record their decisions here."""

    assignment: Assignment  # in `finish`, as the stage first received it
    settle: Settle
    start: Callable[[Assignment, Settle], None]  # hands it to a worker
    number: int  # the order of arrival
    stages: Sequence[Stage] = ()  # those that apply to it
    caller: CallerEnvironment | None = None  # that of the run's local command, unless it is the default worker's
    directory: bytes = b""  # the working directory of a local run that continues in the server's environment
    warning: str = ""  # why the Python environment that the flow declares is not used
    awaited: object = None  # what a stage has waited for, and uses when it sees the attempt again
    started: Assignment | None = None  # as a worker has received it
    # The assignment as each stage that it has entered received it. Its length is the attempt's position in `stages`.
    received: list[Assignment] = Factory(list)

    def outcome_lost(self, title: str, type: str = "shortage") -> Outcome:
        """Return the outcome of an attempt that cannot start now, but may succeed later or on another member."""
        return Outcome("lost", error=ErrorRecord(type, title, "", self.assignment.path, self.assignment.attempt))


class Wait(NamedTuple):
    """Work that delays an attempt. It returns an outcome, or None to start the attempt again from the same stage."""

    work: Callable[[], Awaitable[Outcome | None]]
    linger_seconds: float = 0.0  # how long it continues once the attempt is cancelled


class Stage:
    """A concern of every attempt. By default, it passes attempts and outcomes on."""

    def prepare(self, attempt: Attempt) -> Outcome | Wait | None:
        """Update the attempt and return None, or return an outcome instead of running it."""
        return None

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        return outcome


class Destination(Protocol):
    """A worker in which a stage starts attempts."""

    def cancel(self, key: StepKey, token: int) -> None: ...

    def limit_slots(self, count: int | None) -> None: ...

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]: ...


class Pipeline:
    """An `AttemptRunner` that passes attempts through `stages` to `worker`, unless a stage selects one of `others`.

    The attempts of apps pass through `app_stages` instead. Outcomes wait for `sync` last, if there is one.
    """

    def __init__(
        self,
        stages: Sequence[Stage],
        worker: AttemptRunner,
        nursery: trio.Nursery,
        others: Sequence[Destination] = (),
        app_stages: Sequence[Stage] = (),
        sync: StepSync | None = None,
    ) -> None:
        self._sync = sync
        self._app_stages = app_stages
        self._stages = stages
        self._start = worker.start
        self._nursery = nursery
        self._workers: Sequence[Destination] = (worker, *others)
        self._numbers = count()
        self._waiting: dict[tuple[StepKey, int], tuple[trio.CancelScope, Wait]] = {}
        self._cancelled: set[tuple[StepKey, int]] = set()  # among those that are waiting
        self._resumable: list[tuple[Attempt, Outcome | None]] = []

    def start(self, assignment: Assignment, settle: Settle) -> None:
        """Send an attempt down the stages, unless it already waits here. Workers ignore the other duplicates."""
        is_finished = self._sync is not None and self._sync.is_waiting(assignment)
        if not is_finished and (assignment.key, assignment.token) not in self._waiting:
            stages = self._stages if assignment.app is None else self._app_stages
            self._prepare(Attempt(assignment, settle, self._start, next(self._numbers), stages))

    def cancel(self, key: StepKey, token: int) -> None:
        if (key, token) in self._waiting:
            scope, wait = self._waiting[key, token]
            scope.deadline = min(scope.deadline, trio.current_time() + wait.linger_seconds)
            self._cancelled.add((key, token))
        else:
            for worker in self._workers:
                worker.cancel(key, token)

    def limit_slots(self, count: int | None) -> None:
        for worker in self._workers:
            worker.limit_slots(count)

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return [note for worker in self._workers for note in worker.progress(run_no)]

    async def flush(self) -> None:
        """Settle the attempts that wait only for their files to be synced, before a shutdown."""
        if self._sync is not None:
            await self._sync.flush()

    def _prepare(self, attempt: Attempt) -> None:
        for stage in attempt.stages[len(attempt.received) :]:
            attempt.received.append(attempt.assignment)
            result = stage.prepare(attempt)
            if result is not None:
                if not isinstance(result, Wait):
                    # Even a known outcome waits for a task, so that no attempt settles within its call of `start`.
                    result = Wait(partial(_return, result), inf)
                self._delay(attempt, result)
                return
        attempt.started = attempt.assignment
        attempt.start(attempt.assignment, lambda _, outcome: self._finish(attempt, outcome))

    def _finish(self, attempt: Attempt, outcome: Outcome) -> None:
        while attempt.received:
            attempt.assignment = attempt.received[-1]
            result = attempt.stages[len(attempt.received) - 1].finish(attempt, outcome)
            if isinstance(result, Wait):
                self._delay(attempt, result)
                return
            outcome = result
            attempt.received.pop()
        if self._sync is None or attempt.started is None:  # An attempt that no worker has received wrote nothing.
            attempt.settle(attempt.assignment, outcome)
        else:
            self._sync.record_when_synced(attempt.started, outcome, partial(attempt.settle, attempt.assignment))

    def _delay(self, attempt: Attempt, wait: Wait) -> None:
        scope = trio.CancelScope()
        self._waiting[attempt.assignment.key, attempt.assignment.token] = scope, wait
        self._nursery.start_soon(self._wait, attempt, scope, wait)

    async def _wait(self, attempt: Attempt, scope: trio.CancelScope, wait: Wait) -> None:
        outcome: Outcome | None = Outcome("cancelled")
        with scope:
            outcome = await wait.work()
        self._resumable.append((attempt, outcome))
        await trio.lowlevel.checkpoint()  # Trio wakes tasks in arbitrary order, but attempts must start in order
        resumable = self._resumable
        self._resumable = []
        for entry in sorted(resumable, key=lambda entry: entry[0].number):
            self._resume(*entry)

    def _resume(self, attempt: Attempt, outcome: Outcome | None) -> None:
        """Continue after a `Wait`: repeat its stage's `prepare`, or pass the outcome to the stage above that."""
        attempt.assignment = attempt.received.pop()
        identity = (attempt.assignment.key, attempt.assignment.token)
        _, wait = self._waiting.pop(identity)
        if identity in self._cancelled and (outcome is None or outcome.lacks or not wait.linger_seconds):
            outcome = Outcome("cancelled")  # it never started
        self._cancelled.discard(identity)
        if outcome is None:
            self._prepare(attempt)
        else:
            self._finish(attempt, outcome)


async def _return(outcome: Outcome) -> Outcome:
    return outcome
