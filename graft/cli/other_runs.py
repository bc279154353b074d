"""The decision whether a followed run is blocked, which may depend on the runs that it waits for.

A command exits only if two successive reads show the same idle runs, since it cannot read them atomically.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from contextlib import aclosing

from graft.api import exit_codes
from graft.api.json_records import exit_code, walk_steps
from graft.api.protocol import Service
from graft.api.runs import RunView
from graft.cli.render.board import Board
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan.calls import is_async
from graft.platform.wall_clock import now_ms
from graft.statuses import FINAL, MANUAL
from graft.use_cases.cooperation.related_runs import RelatedRuns, awaited_ids, resume_all


class OtherRuns:
    """The runs that a followed run depends on. With `wait`, a pending timer counts as progress.

    Attributes:
        blockers: After `is_blocked` has returned True, the other runs that need a user, the uncertain ones first.
        notice: After it has returned False, a description of the other run that is making progress, or "".
    """

    def __init__(self, engine: Service, *, wait: bool, flags: str = "") -> None:
        self._engine = engine
        self._wait = wait
        self._flags = flags
        self._tried: set[str] = set()  # the runs that this command has tried to resume
        self.blockers: list[RunView] = []
        self.notice = ""

    async def is_blocked(self, view: RunView, notify: Callable[[str], None]) -> bool:
        """Return whether neither a run nor any that it depends on can continue. Resume those that are interrupted."""
        self.blockers = []
        self.notice = ""
        if not self._is_idle(view):
            return False
        if view.paused or not any(map(is_async, view.plan.blocks)):
            return True
        others = await self._idle_dependencies(view)
        if others is None:
            return False
        if interrupted := [other for other in others if other.is_interrupted and other.run_id not in self._tried]:
            self._tried.update(other.run_id for other in interrupted)
            if await resume_all(self._engine, interrupted, notify):
                return False

        # The runs were read one after another, so one may have messaged another, or even finished, in between.
        again = await self._idle_dependencies(view) if others else []
        if again is None:
            return False
        latest = await self._engine.get(view.run_id, brief=True)
        if set(map(_progress_of, [view, *others])) != set(map(_progress_of, [latest, *again])):
            return False
        blockers = [other for other in again if other.paused or _needs_user(other)] or again
        self.blockers = sorted(blockers, key=lambda other: exit_code(other) != exit_codes.UNCERTAIN)
        return True

    async def _idle_dependencies(self, view: RunView) -> list[RunView] | None:
        """Return the runs that a run depends on, or None if one of them is making progress."""
        others = []
        async with aclosing(RelatedRuns(self._engine).dependencies(view)) as dependencies:
            async for other in dependencies:
                if not (other.is_interrupted or self._is_idle(other)):
                    self.notice = self._describe(other)
                    return None
                others.append(other)
        return others

    def _is_idle(self, view: RunView) -> bool:
        if view.status in FINAL or (self._wait and _has_overdue_wait(view)):
            return False
        if view.status == "queued" and not view.paused:
            return view.waiting is not None
        board = Board.of(view)
        if board.queued and view.waiting is not None and not view.paused:  # Only a user can free their keys.
            return not (self._wait and board.sleeping)
        return board.is_idle(timers_count=self._wait)

    def _describe(self, view: RunView) -> str:
        subject = f"waiting for run {view.run_id}"
        if view.status in FINAL:
            return ""
        if view.paused == MANUAL:
            return f"{subject}, which is paused until `graft unpause {view.run_id}{self._flags}`"
        if view.status == "queued":
            return f"{subject}, which is queued: {display_reason(view.reason)}"
        return f"{subject}; `graft logs {view.run_id} --follow{self._flags}` shows its output"


def _needs_user(view: RunView) -> bool:
    """Return whether an idle run waits for more than other runs."""
    awaited = set(awaited_ids(view))
    waiting = (step for step in walk_steps(view.steps) if step.status in ("waiting", "uncertain"))
    return not awaited or any(not step.is_suspended and step.other_run not in awaited for step in waiting)


def _progress_of(view: RunView) -> Hashable:
    return (
        view.run_id,
        view.left_out,
        tuple((step.path, step.status, step.started_at) for step in walk_steps(view.steps)),
    )


def _has_overdue_wait(view: RunView) -> bool:
    """Return whether a wait has timed out, although the engine has yet to record it."""
    now = now_ms()
    return not view.paused and any(
        step.status == "waiting" and step.due_at is not None and step.due_at <= now for step in walk_steps(view.steps)
    )
