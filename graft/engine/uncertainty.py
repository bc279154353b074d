"""Uncertain steps: `once` steps whose attempt was lost or interrupted, and may have had its effect.

Such a step is not retried until its `check` or a user resolves it. The check runs in a child scope. Its result becomes
the step's, except for `false` (no effect) and `null` (inconclusive). A skipped check or HTTP 404 or 410 also means no
effect.

A check can overtake a request that a slow server is still processing. So one that starts before `Step.check_after` and
finds nothing is repeated at that time. If the attempt had raised an exception (`Step.is_in_doubt`), a negative verdict
then delivers that, instead of running the step again.

No table of exceptions is complete, so any other failure may hide an effect too (`Step.is_unchecked`). The flow gets it
at once, and it causes no undo and no notice. But a manual retry, or a policy without `on`, runs the check first.

An attempt that was lost with its member is an *orphan*, and may still be running: a frozen machine enforces no lease,
and when it thaws, its attempts race with whatever kills them. A negative check therefore counts only if it started
after the member reported that they have stopped (`ConfirmStopped`), and is repeated otherwise. The step's undo also
waits for that report, and so does the undo of each enclosing sub-flow.

Until then, the incarnation stays in `Meta.unconfirmed`, and each step names it in `Step.orphan`. The list is not part
of a run or a member, because it has to outlast both: a cancelled run can be retried after the member was removed.
Incarnations that registered without an `origin` could never be confirmed, and are not tracked.

A member cannot see whether an app's worker has stopped. Such an attempt therefore counts as an orphan from its start,
under a negative marker, until the worker reports its outcome or its end (`ConfirmEnded`). That report may precede the
loss, since a worker can reconnect before its old member is declared down.

No worker would report an attempt that never reached one, such as those that a dead member is given until it is declared
down. A worker therefore claims each attempt before starting it (`ClaimAttempt`), and an unclaimed one is requeued.
"""

from __future__ import annotations

from typing import Final

from graft.engine import contested_keys, jobs, possible_effects, steps, suspects, threads
from graft.engine.commands import AttemptId, AttemptSettled, RecordLateResult, ResolveStep
from graft.engine.effects import CancelAttempt
from graft.engine.records import NONE, OUT, Member, Scope, Step, attempt_marker, digest
from graft.engine.replay_rules import DOUBT_RULES, INNER_ORPHAN_RULES
from graft.engine.retries import check_delay_ms
from graft.engine.state import State
from graft.plan.apps import release_of
from graft.plan.calls import is_function
from graft.reasons import parse_reason
from graft.statuses import (
    CHECK_DELAYED,
    CHECK_INCONCLUSIVE,
    CHECK_VERDICT_PREFIX,
    FINAL,
    LATE_RESULT,
    MAY_STILL_RUN,
    ORPHAN_STOPPED,
    RESOLVED,
    WORKER_MAY_STILL_RUN,
)

NO: Final = digest(b"false")  # the result of a negative check
UNKNOWN: Final = digest(b"null")  # the result of an inconclusive check
ENDED_ON_WORKER: Final = 1  # the `Step.orphan` of an attempt whose worker has confirmed its end
WORKER: Final = "that worker"
NOT_FOUND: Final = ("http.404", "http.410")
CHECK_IN_PROGRESS: Final = "the check of the step is under way: it may know whether the step happened"
IS_FUNCTION: Final = "the function of an async flow cannot be resolved: retry, upgrade or cancel its run"
NOT_UNCERTAIN: Final = "the step is neither in doubt nor parked"


def start_check(s: State, step: Step) -> None:
    """Run an uncertain step's check, or trigger the `waiting` hook if it has none that can be trusted."""
    if step.status != "uncertain":
        return  # cancelled by something earlier on the agenda
    if step.orphan and not unconfirmed_member(s, step.orphan):
        s.edit(step)
        step.orphan = 0
    if step.is_unchecked:
        # The delay is read only now, since new code may have added the check.
        s.edit(step)
        step.check_after = step.failed_wall + check_delay_ms(s.node_of(step))
    block = s.graph_of(s.scope_of(step)).checks.get(s.node_number(step))
    if block is not None and contested_keys.is_contested(s, step):
        s.move(step, "doubt", contested_keys.CONTESTED)
        s.call_hook("waiting", s.run_of(step), step)
    elif block is not None:
        s.agenda.append((steps.FILL, steps.open_scope(s, step, block)))
    else:
        s.call_hook("waiting", s.run_of(step), step)


def check_finished(s: State, step: Step, check: Scope) -> None:
    """Apply the result of a finished check."""
    verdict = s.steps[check.run, check.no, 0]
    is_absent = verdict.error is not None and verdict.error.type in NOT_FOUND
    if step.is_confirmed:
        _succeed_late(s, step)
    elif verdict.status == "skipped" or verdict.out == NO or is_absent:
        _handle_negative_check(s, step, verdict)
    elif verdict.status == "succeeded" and verdict.out != UNKNOWN:
        steps.finish(s, step, "succeeded", f"{CHECK_VERDICT_PREFIX}that it happened")
        step.orphan = 0
    else:
        reason = f": {verdict.reason}" if verdict.reason else ""
        s.move(step, "doubt", f"{CHECK_INCONCLUSIVE}{reason}"[:200])
        s.call_hook("waiting", s.run_of(step), step)


def _handle_negative_check(s: State, step: Step, verdict: Step) -> None:
    if suspects.may_have_job(s, step) and not s.node_of(step).trust_check:
        s.move(step, "doubt", suspects.JOB_MAY_RUN)
        s.call_hook("waiting", s.run_of(step), step)
    elif not step.orphan or s.node_of(step).trust_check:
        if step.check_after and verdict.started_wall - s.meta.clock_offset < step.check_after:
            _check_later(s, step)
        else:
            _rerun(s, step, f"{CHECK_VERDICT_PREFIX}that it did not happen")
    elif member := blocking_member(s, step):
        remedy = f"it is checked again when {member} is back; if {member} is gone for good, use `graft resolve`"
        s.move(step, "doubt", f"{_still_runs_on(member)}, so the negative check does not count: {remedy}")
        s.call_hook("waiting", s.run_of(step), step)
    else:  # the check started before the confirmation
        _check_again(s, step)


def _check_later(s: State, step: Step) -> None:
    """Repeat a negative check at `Step.check_after`. Its scope opens now, so the step is not seen to need a user."""
    block = s.graph_of(s.scope_of(step)).checks.get(s.node_number(step))
    if block is None:
        # An upgrade has removed the check, so a user has to decide.
        s.call_hook("waiting", s.run_of(step), step)
        return
    s.edit(step)
    step.child = NONE
    scope = steps.open_scope(s, step, block)
    scope.remaining = 1
    check = steps.create(s, scope, 0)
    s.move(check, "rest", CHECK_DELAYED)
    check.due = s.time_of(step.run) + max(1, step.check_after - s.meta.wall)
    s.set_timer(check.due, *steps.key_of(check))


def _check_again(s: State, step: Step) -> None:
    s.move(step, "doubt", ORPHAN_STOPPED)
    step.orphan, step.child, step.error = 0, NONE, steps.LOST
    if s.node_of(step).check is not None:
        s.agenda.append((steps.CHECK, step))


def resolve(s: State, command: ResolveStep) -> str | None:
    """Apply a user's verdict on an uncertain or parked step."""
    step = s.steps.get((command.run, command.scope, command.ordinal))
    if s.meta.rules >= DOUBT_RULES and command.run in s.runs:
        s.edit(s.runs[command.run])  # If the run was loaded for this command, the next drain evicts it again.
        if step is not None and step.status in FINAL and _is_unresolved(s, step):
            _resolve_finished(s, step, command)
            return None
    if step is None or not (step.status == "uncertain" or s.is_parked(step) or jobs.was_unconfirmed(step)):
        return NOT_UNCERTAIN
    if s.is_open(step):
        return _describe_open_check(s, step)
    if is_function(s.node_of(step)):
        return IS_FUNCTION
    reason = command.note or RESOLVED
    s.edit(step)
    step.child = NONE  # discard the check's result
    step.orphan, step.cleared = 0, s.meta.failovers
    step.is_in_doubt = False
    step.is_unchecked = False
    ending = _abandon_job(s, step, reason) if step.job else _take_ending(s, step)
    if command.had_effect:
        value = command.value or (None if step.out else b"null")  # keep a result from an earlier generation
        steps.finish(s, step, "succeeded", reason, value=value)
    elif ending not in ("", steps.RESTART):
        step.may_have_effect &= not s.may_continue(step)
        steps.finish(s, step, ending, reason)
        possible_effects.withdraw(s, step)
    elif step.attempt or _is_held_undo(step):
        step.may_have_effect = False
        steps.renew(s, step, reason)
    else:
        _rerun(s, step, reason)
    return None


def _describe_open_check(s: State, step: Step) -> str:
    check = s.steps.get((step.run, step.child, 0))
    if check is None or check.status != "waiting" or check.reason != CHECK_DELAYED:
        return CHECK_IN_PROGRESS
    seconds = max(1, (check.due - s.time_of(step.run)) // 1000)
    return f"{CHECK_DELAYED}: the step is checked again in {seconds} s"


def _is_unresolved(s: State, step: Step) -> bool:
    return step.has_unreported_effect and s.node_of(step).effect == "once"


def _resolve_finished(s: State, step: Step, command: ResolveStep) -> None:
    """Record a verdict for a retry or an undo to follow. The status stays, since the flow has acted on it."""
    s.edit(step)
    step.is_in_doubt = False
    step.is_unchecked = False
    step.is_confirmed = command.had_effect
    step.may_have_effect = command.had_effect
    step.orphan = 0
    if command.had_effect and (command.value or not step.out):
        step.out = s.write_value(*steps.key_of(step), OUT, command.value or b"null")
    if command.had_effect:
        possible_effects.report(s, step)
    else:
        possible_effects.withdraw(s, step)
    verdict = "it took effect" if command.had_effect else "it had no effect"
    s.record_event(*steps.key_of(step), "answered", f"{verdict}: {command.note or RESOLVED}", step.attempt)


def record_late_result(s: State, command: RecordLateResult) -> str | None:
    """Resolve a step with the value that its function has returned, unless a user or a check already has."""
    attempt = command.attempt
    run = s.runs.get(attempt.run)
    if run is None:
        return "no such run"
    s.edit(run)  # If the run was loaded for this command, the next drain evicts it again.
    own = release_of(run.name, run.base)
    step = s.steps.get((attempt.run, attempt.scope, attempt.ordinal))
    if own is None or own.app != command.app or step is None or s.node_of(step).effect != "once":
        return "no such step"
    if step.worker_token == attempt.token and step.member:
        # The worker has reconnected before its old member was declared down.
        return steps.settle(s, step, AttemptSettled(*steps.key_of(step), step.token, "succeeded", value=command.value))
    # After a retry, only the marker links the step to the attempt.
    is_its_attempt = step.worker_token == attempt.token or step.orphan == attempt_marker(*attempt)
    if is_its_attempt and step.has_unreported_effect and not step.is_confirmed:
        s.edit(step)
        step.is_confirmed = True
        step.out = s.write_value(*steps.key_of(step), OUT, command.value)
        if step.status in FINAL:
            possible_effects.report(s, step)
        elif s.is_open(step):
            checks = s.live_children(s.scopes[step.run, step.child])
            s.agenda.extend((steps.CANCEL, (check, LATE_RESULT)) for check in checks)
        elif step.status == "uncertain":
            _succeed_late(s, step)
    confirm_ended(s, command.app, attempt)
    return None


def _succeed_late(s: State, step: Step) -> None:
    s.edit(step)
    step.child = NONE
    step.orphan = 0
    steps.finish(s, step, "succeeded", LATE_RESULT)


def _take_ending(s: State, step: Step) -> str:
    """Return and clear the status with which a step that an async flow has cancelled ends if it had no effect."""
    if not s.may_continue(step):
        return ""
    ending, step.ending = step.ending, ""
    return ending


def _abandon_job(s: State, step: Step, reason: str) -> str:
    """End an unconfirmed attempt, whose job is then removed as an orphan. Return any `Step.ending` that it had."""
    s.effects.append(CancelAttempt(steps.key_of(step), step.token, step.member, step.incarnation, reason))
    steps.release(s, step)
    if step.status != "uncertain":
        s.move(step, "doubt", reason)
    ending, step.ending = step.ending, ""
    return ending


def _rerun(s: State, step: Step, reason: str) -> None:
    """Rerun a step that had no effect, or deliver its exception.

    If it ran only in an earlier generation, evaluate its expressions first.
    """
    s.edit(step)
    step.may_have_effect, step.orphan = False, 0
    has_raised = step.is_in_doubt or (step.is_unchecked and step.attempt > 0)
    step.is_in_doubt = False
    step.is_unchecked = False
    if ending := _take_ending(s, step):
        steps.finish(s, step, ending, reason)
        return
    step.cleared = s.meta.failovers
    if step.error == suspects.MAY_HAVE_RUN:
        step.error = None
    if has_raised:
        steps.deliver_failure(s, step)
    elif step.attempt:
        steps.repeat(s, step, reason, step.error)
    else:
        step.child = NONE
        steps.become_ready(s, step)


# Orphans


def track(s: State, member: Member) -> None:
    """Record that the live incarnation of `member` ends, if it leaves orphans."""
    attempts = (s.steps[key] for key in s.attempts.get(member.id, ()))
    own = (step for step in attempts if not (step.job or step.release))
    if member.live and member.origin and any(s.node_of(step).effect == "once" for step in own):
        s.meta.unconfirmed = (*s.meta.unconfirmed, (member.incarnation, member.id, member.origin))


def confirm(s: State, incarnation: int) -> None:
    """Record that no attempt of `incarnation` runs any more."""
    s.meta.unconfirmed = tuple(entry for entry in s.meta.unconfirmed if entry[0] != incarnation)
    for member in s.members.values():
        if member.incarnation == incarnation:  # its successor has not registered yet
            s.edit(member)
            member.origin = ""


def claim(s: State, attempt: AttemptId) -> str | None:
    """Record that a worker may start an attempt, unless that has been lost meanwhile."""
    step = s.steps.get((attempt.run, attempt.scope, attempt.ordinal))
    if step is None or step.token != attempt.token or not step.member:
        return "the attempt has ended"
    s.edit(step)
    step.awaits_claim = False
    return None


def confirm_ended(s: State, app: str, attempt: AttemptId) -> None:
    """Record that an attempt no longer runs on a worker of `app`, and continue what waited for that."""
    run = s.runs.get(attempt.run)
    own = None if run is None or run.status in FINAL else release_of(run.name, run.base)
    if run is None or own is None or own.app != app:
        return
    marker = attempt_marker(*attempt)
    for step in s.steps_of_run(attempt.run):
        if step.orphan == marker and _is_in_memory_everywhere(s, step):
            s.edit(step)
            step.orphan = ENDED_ON_WORKER
        if marker in step.inner_orphans and _is_in_memory_everywhere(s, step):
            s.edit(step)
            step.inner_orphans = tuple(orphan for orphan in step.inner_orphans if orphan != marker)
        if marker in step.threads and _is_in_memory_everywhere(s, step):
            steps.forget_thread(s, step, marker)
    threads.note_early_end(s, attempt)
    if threads.forget_in_run(s, run, marker):
        s.agenda.append((steps.CLOSE, s.scopes[run.no, 0]))
    release(s, attempt.run, ENDED_ON_WORKER)


def _is_in_memory_everywhere(s: State, step: Step) -> bool:
    """Return whether no member has evicted a step of a live run."""
    if step.status not in FINAL or step.earlier:
        return True
    scope = s.scopes.get((step.run, step.scope))
    return scope is not None and s.may_be_undone(scope, step)


def _still_runs_on(member: str) -> str:
    return WORKER_MAY_STILL_RUN if member == WORKER else f"{MAY_STILL_RUN}{member}"


def unconfirmed_member(s: State, incarnation: int) -> str | None:
    """Return the member on which attempts of an ended incarnation may still be running, or `WORKER`, or None."""
    if incarnation < 0:
        return WORKER
    return next((member for unconfirmed, member, _ in s.meta.unconfirmed if unconfirmed == incarnation), None)


def blocking_member(s: State, step: Step) -> str | None:
    """Return the member whose confirmation is needed before `step` may be repeated or undone, if any."""
    return None if not step.orphan or s.node_of(step).trust_check else unconfirmed_member(s, step.orphan)


def runs_of(s: State, incarnation: int) -> list[int]:
    """Return the live runs in which `incarnation` may have left orphans, and drop the others from the index."""
    live = {no for no in s.orphaned.pop(incarnation, ()) if no in s.runs and s.runs[no].status not in FINAL}
    if live:
        s.orphaned[incarnation] = live
    return sorted(live)


def propagate_orphan(s: State, step: Step) -> None:
    """Record the orphan of a finished step in the enclosing sub-flows that have an undo. The step may be evicted."""
    if s.meta.rules < INNER_ORPHAN_RULES or blocking_member(s, step) is None:
        return
    parent = s.parent_of(s.scope_of(step))
    while parent is not None:
        node = s.node_of(parent)
        has_undo = node.kind == "flow" and node.undo is not None and node.layer(s.level_of(parent)) is None
        if has_undo and step.orphan not in parent.inner_orphans:
            s.edit(parent)
            parent.inner_orphans = (*parent.inner_orphans, step.orphan)
        parent = s.parent_of(s.scope_of(parent))


def _inner_orphan(s: State, step: Step) -> int:
    """Return an orphan inside a sub-flow that may still be running, or 0."""
    return next((orphan for orphan in step.inner_orphans if unconfirmed_member(s, orphan)), 0)


def hold_undo(s: State, undo: Step, step: Step) -> bool:
    """Park the undo of `step` if a lost attempt could have its effect afterwards. Return whether it was parked."""
    orphan = step.orphan if blocking_member(s, step) else _inner_orphan(s, step)
    member = unconfirmed_member(s, orphan)
    if member is None:
        return False
    remedy = f"the undo starts when {member} is back; if {member} is gone for good, use `graft retry`"
    s.move(undo, "wait", f"{_still_runs_on(member)}: {remedy}")
    undo.orphan = orphan
    if orphan > 0:
        s.index_orphan(undo)
    s.call_hook("waiting", s.run_of(undo), undo)
    return True


def _is_held_undo(step: Step) -> bool:
    kinds = ("member_may_still_run", "worker_may_still_run")
    return step.status == "waiting" and parse_reason(step.reason).kind in kinds


def _release_undo(s: State, undo: Step) -> None:
    """Queue a parked undo, unless it has another orphan to wait for."""
    scope = s.scope_of(undo)
    origin = s.steps[scope.run, scope.of, s.graph_of(scope).origin(scope.kind, undo.ordinal)]
    if not (origin.inner_orphans and hold_undo(s, undo, origin)):
        steps.enqueue(s, undo, ORPHAN_STOPPED)


def release(s: State, run: int, incarnation: int) -> None:
    """Continue the steps of a run that waited until the attempts of `incarnation` were confirmed stopped."""
    for step in s.steps_of_run(run):
        if step.orphan != incarnation:
            continue
        if _is_held_undo(step):
            _release_undo(s, step)
        elif step.status == "uncertain" and not s.is_open(step):
            _check_again(s, step)
        elif step.status == "uncertain" and not s.steps[run, step.child, 0].member:
            s.edit(step)
            step.orphan, step.error = 0, steps.LOST  # its check has yet to start
