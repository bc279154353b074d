"""The start of a run's pause. Unlike its end (`graft.engine.operations.pause`), it needs no other part of the engine.

So any part can pause a run without an import cycle.
"""

from __future__ import annotations

from typing import Final

from graft.engine.records import NONE, Run, close_pause
from graft.engine.scheduler import gates
from graft.engine.scheduler.concurrency_keys import run_owner
from graft.engine.state import State
from graft.statuses import FINAL

MAX_PAUSES: Final = 100  # pause intervals stored per run


def pause(s: State, run: Run, kind: str, reason: str, since: int = 0, note: str = "") -> None:
    """Pause a run and dequeue its steps. Running attempts continue, and their results are recorded."""
    s.edit(run)
    assert run.status not in FINAL, f"{run} has ended"
    start = max(run.started_wall, min(since or s.meta.clock, s.meta.clock))
    if s.meta.rules or since:  # release 3d910dd had neither, and recorded no pauses
        run.pauses = (*close_pause(run.pauses, start), (start, 0))[-MAX_PAUSES:]  # it may be paused already
    run.paused = kind
    run.pause_note = note
    if run.turn_wait:  # The pause takes the place of that wait, and so extends the deadlines by both.
        run.turn_wait = ""
        s.index_run(run)
    else:
        run.paused_at = s.meta.now
    s.record_event(run.no, 0, NONE, "paused", note or reason, run.generation)
    for step in s.steps_of_run(run.no):
        if step.has_turn:
            gates.return_turn(s, step)
        elif step.status == "queued":
            s.leave_queue(step)
    if run.status == "queued" and not run.due_wall:
        s.keys.leave(run.waits_for, run_owner(run.no))
