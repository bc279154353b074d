"""The wait of a local run for its turn in the flow's directory (`graft.dispatch.turns`).

A turn is a lock outside the engine, which hears of it only under contention, so a lone run costs no log entry. The
member returns an attempt whose run lacks the turn. Until an `UnpauseRun`, that run is suspended as in a pause: its
steps are in no queue, and its timers do not fire. To a reader, its steps are simply queued.

No replay rule is needed, because only this release returns such attempts.
"""

from __future__ import annotations

from graft.engine.records import Run, Step
from graft.engine.scheduler import gates
from graft.engine.scheduler.pools import find_pool
from graft.engine.state import BLOCKED, State
from graft.statuses import FINAL


def start(s: State, run: Run, reason: str) -> None:
    """Make a run wait. A paused one asks for its turn again when it resumes."""
    if run.is_held:
        return
    s.edit(run)
    run.turn_wait = reason
    s.index_run(run)
    run.paused_at = s.meta.now
    for step in s.steps_of_run(run.no):
        if step.has_turn:  # at the gate of its key
            gates.return_turn(s, step)
        if step.status == "queued":
            s.leave_queue(step)
            return_key(s, step)


def return_key(s: State, step: Step) -> None:
    """Take its concurrency key from a step that has not begun, since the run that has the turn may need it."""
    if step.holds_key and not step.attempt:
        gates.leave(s, step)
        s.edit(step)
        step.holds_key = False
        s.keys.leave(step.concurrency_key, (step.run, step.scope, step.ordinal))


def is_working(s: State, run: Run, *, is_contended: bool) -> bool:
    """Return whether a run needs its turn, as opposed to waiting for a user, a timer, a run, a key or a full pool.

    With `is_contended`, a run that lacks the turn is about to give back a key or a pool, so those do not count.
    """
    if run.status in FINAL:
        return False
    if run.turn_wait or (run.running_steps and not run.paused):
        return True
    steps = [step for step in s.steps_of_run(run.no) if step.status not in FINAL]
    if run.paused:
        return any(step.member for step in steps)
    queued = [step for step in steps if step.status == "queued"]
    if any(is_contended or not _awaits_key_or_pool(s, step) for step in queued):
        return True
    if any(step.status == "backing_off" for step in steps):
        return True
    # A run also has no attempt while the outputs of a scope are evaluated, such as just before its `finally`.
    if any(scope.status == "concluding" for scope in s.scopes_of_run(run.no)):
        return True
    return not (queued or any(step.status in BLOCKED for step in steps))


def _awaits_key_or_pool(s: State, step: Step) -> bool:
    pools = ((find_pool(s, name), count) for name, count in s.line_of(step).uses)
    return step.awaits_key or any(pool and not s.pool_ledger.is_within_limit(pool, count) for pool, count in pools)
