"""Review of suspect sagas: runs that the old primary may have compensated before a forced failover.

The lost tail may hold both a step and its undo, so it does not matter how far the run has got. Rerunning that step
would reuse its idempotency key, and a service or a `check` would report an effect that no longer exists. A new key was
rejected because it duplicates the effect if there was no undo. Only a user can tell the two cases apart.
"""

from __future__ import annotations

from graft.engine import scopes, suspects
from graft.engine.operations import answers, pause, pause_start
from graft.engine.records import Run
from graft.engine.state import State
from graft.statuses import MANUAL


def pause_suspect_saga(s: State, run: Run) -> None:
    """Pause a run that could otherwise succeed although the old primary has undone its steps."""
    if not suspects.is_suspect(s, run):
        return
    scopes.run_agenda(s)
    if run.status in ("queued", "running") and s.graph_of(s.scopes[run.no, 0]).undoable:
        if run.paused:
            pause.unpause(s, run)  # some pauses end automatically
        pause_start.pause(s, run, MANUAL, MANUAL, note=suspects.MAY_BE_UNDONE)
        if s.meta.rules >= 9:
            answers.suspend_timeouts(s, run.no)
