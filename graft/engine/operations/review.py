"""Review of suspect sagas: runs that the old primary may have compensated before a forced failover.

The lost tail may hold both a step and its undo, so it does not matter how far the run has got. Rerunning that step
would reuse its idempotency key, and a service or a `check` would report an effect that no longer exists. A new key was
rejected because it duplicates the effect if there was no undo. Only a user can tell the two cases apart.

Every async flow counts as a saga. Its history does not show what it will call later, and a compensation in `except` or
`finally` is an ordinary call. Pausing at the first call with an `undo` was rejected because it misses those.
"""

from __future__ import annotations

from graft.engine import scopes, suspects
from graft.engine.operations import answers, pause, pause_start
from graft.engine.records import Run
from graft.engine.replay_rules import ASYNC_REVIEW_RULES, SUSPENDED_TIMEOUT_RULES
from graft.engine.state import State
from graft.statuses import MANUAL, MAY_BE_UNDONE


def pause_suspect_saga(s: State, run: Run, *, is_restore: bool = False) -> None:
    """Pause a run that could otherwise succeed although the old primary has undone its steps."""
    if not suspects.is_suspect(s, run):
        return
    scopes.run_agenda(s)
    if run.status in ("queued", "running") and _may_compensate(s, run, is_restore=is_restore):
        if run.paused:
            pause.unpause(s, run)  # some pauses end automatically
        pause_start.pause(s, run, MANUAL, MANUAL, note=MAY_BE_UNDONE)
        if s.meta.rules >= SUSPENDED_TIMEOUT_RULES:
            answers.suspend_timeouts(s, run.no)


def _may_compensate(s: State, run: Run, *, is_restore: bool) -> bool:
    root = s.scopes[run.no, 0]
    if is_restore or s.meta.rules >= ASYNC_REVIEW_RULES:
        return suspects.is_saga(run, root, s.graph_of(root))
    return bool(s.graph_of(root).undoable)
