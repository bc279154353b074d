"""A worker's watch for work that is stranded in ways that the engine cannot see (`graft.plan.app_problems`).

The engine does not know that a task waits for another run. If such tasks occupy every slot, the runs that they wait for
may never get one. That is reported and not refused, because those runs may as well be on other workers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from graft.apps import logger
from graft.formatting import join_names
from graft.ids import StepKey
from graft.plan.app_problems import BLOCKED_SLOTS_HINT
from graft.worker.assignment import Assignment
from graft.worker.hosts import app_wire

if TYPE_CHECKING:
    from graft.apps.attempts import WorkerState

POLL_SECONDS: Final = 1.0
BLOCKED_POLLS: Final = 5  # in a row with the same waiting tasks, which are then reported

BLOCKED: Final = "No slot of this worker of the app %s is free (it has %d), because %s waiting for other runs: %s."


class ProblemWatch:
    """The reports of a worker with `max_steps` slots. `refused_rows` returns their number and the oldest one's time."""

    def __init__(self, state: WorkerState, max_steps: int, refused_rows: Callable[[], tuple[int, int]]) -> None:
        self._state = state
        self._max_steps = max_steps
        self._refused_rows = refused_rows
        self._blockers: set[tuple[StepKey, int]] = set()  # the waiting attempts, if they leave no slot free
        self._polls = 0  # that have found those attempts
        self._blocked_since = 0  # wall ms
        self._logged: set[str] = set()  # the names of tasks

    async def run(self) -> None:
        """Keep the newest member informed until cancelled."""
        session = None
        sent = app_wire.Problems()
        while True:
            await trio.sleep(POLL_SECONDS)
            blocked_since = await self._poll_slots()
            problems = app_wire.Problems(blocked_since, *self._refused_rows())
            if not self._state.sessions:
                continue
            if self._state.sessions[-1] is not session:
                session = self._state.sessions[-1]
                sent = app_wire.Problems()
            if problems != sent:
                session.send(problems)
                sent = problems

    async def _poll_slots(self) -> int:
        """Return since when waiting tasks have left no slot free, or 0."""
        waiting = self._state.worker.waiting_for_runs()
        if len(waiting) + len(self._state.abandoned) < self._max_steps:
            waiting = []
        blockers = {(assignment.key, assignment.token) for assignment in waiting}
        if blockers != self._blockers:
            self._blockers = blockers
            self._polls = 0
            self._blocked_since = round(1000 * time.time())
        self._polls += 1
        if not blockers or self._polls < BLOCKED_POLLS:
            return 0
        await self._log(waiting)
        return self._blocked_since

    async def _log(self, waiting: Sequence[Assignment]) -> None:
        names = {assignment.node.name for assignment in waiting}
        if names <= self._logged:
            return
        self._logged |= names
        tasks = join_names([f"`{name}`" for name in sorted(names)]) + (" is" if len(names) == 1 else " are")
        arguments = (self._state.release.app, self._max_steps, tasks, BLOCKED_SLOTS_HINT)
        with suppress(Exception):  # A handler may block or fail.
            await trio.to_thread.run_sync(logger.warning, BLOCKED, *arguments, abandon_on_cancel=True)
