"""The redo of an app's run: a rewind to before its first call on a release, from where the current one continues.

A call is *on* a release if that has made it or has executed its step. All such calls are void
(`graft.engine.operations.rewind`), and so is whatever the flow did from the first event to which the release responded
with a call. A sub-flow that an earlier release has called is rewound in the same way, instead of being discarded.

A finished run is reopened as for a retry. An unfinished one is rewound in place, because no code may be able to replay
it, and ending it would run its undos. The timers, waits and sub-flows from before the cut are not disturbed.

The service decides whether the discarded steps may be lost (`graft.service.queries.inspection.redo`). The command names
the history that it has judged, so no step can finish in between.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from graft.engine import calls, undo
from graft.engine.commands import RetryRun
from graft.engine.operations import answers, parking, reopen, upgrade
from graft.engine.operations.redelivery import current_steps, list_waits, redeliver
from graft.engine.operations.rewind import Cause, first_response, rewind
from graft.engine.records import NONE, Run, Scope, Step
from graft.engine.scheduler import admission
from graft.engine.state import State
from graft.plan.calls import Parking
from graft.statuses import FINAL


def redo(s: State, run: Run, command: RetryRun) -> str | None:
    """Rewind a run to before its first call on `command.release`. Return the reason for refusing."""
    if command.events != run.events:
        return "it has changed in the meantime"
    if rejection := _find_rejection(s, run):
        return rejection
    undo.save_inputs(s, run.no, command.undo_inputs)
    root = s.scopes[run.no, 0]
    if run.status in FINAL:
        places = list(_calls_on(s, root, command.release, current_steps(s, run)))
        reopen.next_generation(s, run, command.note, stale=places, redone=command.release)
        return None

    waits = list_waits(s, run)
    exception = root.parking
    parking.start_generation(s, root, command.note)
    _rewind_unfinished(s, root, exception, command)
    answers.carry_over_approvals(s, run)
    redeliver(s, run, waits, len(waits))
    parking.queue_function(s, root, command.note)
    upgrade.record_pause(s, run)
    return None


def _find_rejection(s: State, run: Run) -> str | None:
    if run.status == "succeeded":
        return "it has succeeded"
    if run.status in FINAL:
        return admission.check_reopen(s, run)
    if s.scopes[run.no, 0].history is None:
        return "it has not finished, and is not an async flow that has started"
    is_ending = any(scope.status not in ("running", "ended") for scope in s.scopes_of_run(run.no))
    if is_ending or any(_is_busy(step) for step in s.steps_of_run(run.no)):
        return "a step is in progress or uncertain: wait for it, or resolve it"
    return None


def _is_busy(step: Step) -> bool:
    """Return whether a step cannot be stopped at once, may still be running, or awaits a decision."""
    if step.status in FINAL:
        return False
    return bool(step.member or step.orphan or step.threads) or step.status in ("ready", "uncertain", "cancelling")


def _calls_on(s: State, scope: Scope, release: str, by_scope: dict[int, list[Step]]) -> Iterator[tuple[int, int]]:
    """Yield the scope and the ordinal of the outermost steps in a scope that are on a release."""
    children = by_scope[scope.no]
    made_by = dict[int, str]()
    if scope.history is not None:
        journal = s.journal_of(scope)
        made_by = {ordinal: journal.calls[ordinal].call.release for ordinal in journal.order()}
        children = [step for step in children if step.ordinal in made_by]
    for step in children:
        if release in (step.release, made_by.get(step.ordinal)):
            yield step.scope, step.ordinal
        elif step.child != NONE and s.graph_of(child := s.scopes[step.run, step.child]).role == "body":
            yield from _calls_on(s, child, release, by_scope)


def _rewind_unfinished(s: State, scope: Scope, exception: Parking | None, command: RetryRun) -> None:
    """Rewind an unfinished async flow and the sub-flows in it. `exception` is that which has parked it, if any."""
    run = s.run_of(scope)
    journal = s.journal_of(scope)
    made = parking.current_calls(s, scope)
    places = list(_calls_on(s, scope, command.release, current_steps(s, run)))
    affected = reopen.select_steps(s, run, {}, places)
    named = {ordinal for no, ordinal in affected.named if no == scope.no}
    reserved_keys = Counter[str]()

    def can_continue(step: Step) -> bool:
        if (step.scope, step.ordinal) in places or step.is_undone:
            return False
        if step.status in FINAL:
            return reopen.can_reopen_call(s, step, affected, reserved_keys)
        # A DAG cannot be rewound while it runs, so it starts again.
        return step.ordinal not in named or s.scopes[step.run, step.child].history is not None

    cut = exception or Parking(0)
    cause = Cause(cut.position, named, parking=cut, redone_at=first_response(journal, command.release))
    plan = rewind(journal, made, cause, can_continue, s.meta.clock, s.meta.rules)
    live = {ordinal for ordinal, step in made.items() if step.status not in FINAL}
    continuing = live & plan.reopened
    s.edit(scope)
    for ordinal in sorted(live - continuing):
        inside = calls.steps_within(s, scope, {ordinal})
        below = [s.scopes[step.run, step.child] for step in inside if step.child != NONE]
        upgrade.stop_step(s, made[ordinal], below, command.note)
        scope.open -= 1

    reopened = plan.reopened - continuing
    rerun = parking.rerun_set(s, scope, plan.removed | reopened, places)
    rerun.redone = command.release
    reopen.apply_rewind(s, scope, made, cause, plan, rerun)
    parking.continue_calls(s, scope, [made[ordinal] for ordinal in sorted(reopened)], rerun)
    for ordinal in sorted(continuing & named):
        _rewind_unfinished(s, s.scopes[run.no, made[ordinal].child], None, command)
    calls.replay(s, scope)
