"""The causes of a step's state: what it is waiting for, what stopped it, why it reran and what undid it.

Causes are derived from a view of the run and the step's history. Each has a stable code and a one-line message.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from shlex import quote
from typing import Final

from attrs import evolve, frozen

from graft import formatting
from graft.api.runs import EventView, StepView, is_in_step
from graft.engine.driver.state.reason_formatting import lacks_only_result
from graft.engine.jobs import UNCONFIRMED
from graft.engine.retries import find_catch
from graft.plan import ErrorRecord
from graft.plan.apps import FIX_RELEASE_HINT, start_worker_hint
from graft.plan.calls import MAX_CAUSES, choose_keys_hint, item_keys_hint, parked_by_exception_hint, sending_command
from graft.plan.error_types import PREEMPTED
from graft.plan.undo_blocks import undone_path
from graft.reasons import parse_reason
from graft.statuses import (
    AWAITS_THREAD,
    BETWEEN_ITERATIONS,
    CANCELLED_BY_FLOW,
    CHECK_DELAYED,
    DEADLINE,
    FINAL,
    FINALLY_TIMEOUT,
    INTERRUPTED,
    LOST_MEMBER,
    LOST_RACE,
    MANUAL,
    NEVER_STARTED,
    NOT_SELECTED,
    NOTHING_CAUGHT,
    PAUSES,
    PLACEABLE,
    SLEEPING,
    STOPPED_OUTSIDE,
    TIMEOUT,
    TOTAL_TIMEOUT,
)
from graft.use_cases.explanations.failures import error_title
from graft.use_cases.explanations.run_tree import RunTree, is_item
from graft.use_cases.explanations.step_details import describe_retry


@frozen
class Cause:
    """One reason for a step's state.

    `code` is stable, and listed in docs/reference/inspection.md. `steps` holds the paths of the other steps involved.
    `at` is when it happened and `until` is when the wait ends, both in Unix milliseconds. `terminal_text`, if set, is
    displayed instead of `text`, which is what JSON has.
    """

    code: str
    text: str
    steps: tuple[str, ...] = ()
    at: int | None = None
    until: int | None = None
    terminal_text: str = ""


def find_causes(
    tree: RunTree,
    step: StepView,
    events: Sequence[EventView] = (),
    *,
    run_events: Iterable[EventView] = (),
    undo: StepView | None = None,
    progress: str = "",
) -> list[Cause]:
    """Return the causes of a step's state, given its own history and that of the run.

    Pass `undo` if the step's undo is not part of `tree`, and the `progress` of a running step.
    """
    is_held = bool(tree.view.paused) and tree.view.status not in FINAL and step.status not in FINAL
    result = [*_paused_causes(tree, step)] if is_held else []
    if not (is_held and step.status in ("queued", "ready")):
        result += _BY_STATUS[step.status](tree, step) if step.status in _BY_STATUS else ()
    if step.status == "uncertain":
        result = [evolve(cause, at=_last(events, "uncertain")) if cause.code == "doubt" else cause for cause in result]
    for text in (step.reason, progress):
        if parse_reason(text).kind == "host_wait":
            result.append(Cause("host", f'{text}: with `hosts = "shared"` in the flow, its runs share hosts'))
    result += _rerun_causes(tree, step, events, run_events)
    return [*result, *_undo(tree, step, undo or tree.undos.get(step.path))]


# Waiting steps


def _paused_causes(tree: RunTree, step: StepView) -> Iterator[Cause]:
    run = tree.view
    if run.is_interrupted and run.waiting is not None:
        return  # resuming would not unblock it
    if run.paused == INTERRUPTED:
        if step.status == "uncertain":
            return  # resuming would not resolve it
        yield Cause("paused", f"the run was interrupted: continue it with `graft resume {run.run_id}`")
    elif run.paused == MANUAL and parse_reason(run.reason).subkind == "needs_keys":
        yield Cause("paused", f"the run was {run.reason}: {choose_keys_hint(run.run_id)}")
    elif parse_reason(run.reason).subkind == "needs_item_keys":
        yield Cause("paused", f"the run was {run.reason}; {item_keys_hint(run.run_id)}")
    elif run.paused == MANUAL and (run.is_left or step.status != "running"):
        verb = "resume" if run.is_left else "unpause"
        yield Cause("paused", f"the run was {run.reason}: continue it with `graft {verb} {run.run_id}`")
    elif run.paused != MANUAL:
        yield Cause("paused", f"the run is paused: {PAUSES.get(run.paused, run.reason)}")  # type: ignore[call-overload]


def _pending(tree: RunTree, step: StepView) -> Iterator[Cause]:
    if tree.view.status == "queued" and not tree.view.paused:
        yield Cause(
            "timer" if parse_reason(tree.view.reason).kind == "delayed" else "key", f"the run {tree.view.reason}"
        )
    needs = tree.needs(step)
    for need in needs:
        if need.status not in FINAL:
            yield Cause("need", f"waiting for {need.path}, which {formatting.status_phrase(need.status)}", (need.path,))
    if not needs and tree.is_final(step):
        yield Cause("need", f"runs when everything else in {_name(tree.scope(step.path))} has finished")


def _queued(tree: RunTree, step: StepView) -> Iterator[Cause]:
    codes = {"pool_wait": "pool", "key_wait": "key", "queue_paused": "queue", "directory_wait": "run"}
    code = codes.get(parse_reason(step.reason).kind, "slot")
    yield Cause(code, step.reason or "about to start")
    if step.due_at is not None:
        yield Cause("timeout", "times out unless it starts", until=step.due_at)


def _running(tree: RunTree, step: StepView) -> Iterator[Cause]:
    if parse_reason(step.reason).kind == "job":
        yield Cause("job", step.reason)


def _backing_off(tree: RunTree, step: StepView) -> Iterator[Cause]:
    if parse_reason(step.reason).kind == "not_ready":
        yield Cause("timer", "waiting to poll `can_start` again", until=step.due_at)
    else:
        yield Cause("timer", "backing off before the next attempt", until=step.due_at)


def _waiting(tree: RunTree, step: StepView) -> Iterator[Cause]:
    if step.is_suspended:
        yield from _awaited_calls(tree, step)
    elif step.reason == DEADLINE:
        yield Cause("timer", "the deadline has not expired", until=step.due_at)
    elif step.awaits_run:
        yield Cause("run", f"it waits for run {step.other_run}: see `graft explain {step.other_run}`")
    elif step.lacks_worker:
        yield Cause("worker", f"it continues when a worker connects: {start_worker_hint(tree.view.app, step.reason)}")
    elif step.parks_run and tree.view.is_parked_by_exception:
        yield Cause("person", parked_by_exception_hint(tree.view.run_id, is_app=bool(tree.view.app)))
    elif tree.awaits_release(step):
        yield Cause("release", f"release {tree.view.release} of {tree.view.app} cannot continue it: {FIX_RELEASE_HINT}")
    elif parse_reason(step.reason).awaits_finalization:
        yield Cause("person", "it continues once the cluster's upgrade is finalized")
    elif tree.is_function(step) and parse_reason(step.reason).kind != "unplaceable":
        run = tree.view.run_id
        remedy = (
            f"`graft upgrade {run} --to FLOW` for new code, `graft retry {run}` to try again, or `graft cancel {run}`"
        )
        yield Cause("person", f"it cannot continue; use {remedy}, which skips the flow's own cleanup")
    elif step.reason == AWAITS_THREAD:
        yield Cause("worker", "it starts when the thread returns, or its worker stops: see `graft status`")
    elif step.reason == CHECK_DELAYED:
        yield Cause("timer", "waiting to check again", until=step.due_at)
    elif step.reason in (SLEEPING, BETWEEN_ITERATIONS):
        yield Cause("timer", "sleeping" if step.reason == SLEEPING else "waiting between iterations", until=step.due_at)
    elif parse_reason(step.reason).awaits_answer:
        yield from _awaiting_response(tree, step)
    elif parse_reason(step.reason).kind == "unplaceable":
        yield Cause("member", parse_reason(step.reason).detail)
    else:
        target = quote(f"{tree.view.run_id}/{step.path}")
        yield Cause(
            "person", f"retry it with `graft retry {target}`, or mark it as done with `graft resolve {target} --did`"
        )


def _awaited_calls(tree: RunTree, function: StepView) -> Iterator[Cause]:
    """Yield the source line at which each branch of an async flow waits."""
    by_line: dict[str, list[str]] = {}
    for step in tree.steps_in(tree.scope(function.path)):
        if step.call is not None and step.status not in FINAL and step.reason != DEADLINE:
            by_line.setdefault(step.call.line, []).append(step.path)
    for line, paths in by_line.items():
        yield Cause("call", f"at {line} it waits for {formatting.join_names(paths)}", tuple(paths))


def _awaiting_response(tree: RunTree, step: StepView) -> Iterator[Cause]:
    """Yield the causes for a step that is waiting for an approval or a signal."""
    run = tree.view.run_id
    if parse_reason(step.reason).kind == "signal":
        signal = parse_reason(step.reason).detail
        cause = Cause("signal", f"send it with `{sending_command(run, signal)}`")
        if payload_type := tree.required_payload(step):
            command = sending_command(run, signal, needs_payload=True)
            cause = evolve(cause, terminal_text=f"send it with `{command}`; JSON is of type {payload_type}")
        yield cause
    else:
        target = quote(f"{run}/{step.path}")
        yield Cause("person", f"respond with `graft approve {target}` or `graft reject {target}`")
    if step.due_at is not None:
        yield Cause("timer", "the wait is limited by its `timeout`", until=step.due_at)


def _uncertain(tree: RunTree, step: StepView) -> Iterator[Cause]:
    error = "" if step.error is None else f": {error_title(step.error)}"
    took_effect = lacks_only_result(step.reason)
    verdict = "it took effect, but its result cannot be used" if took_effect else "it may or may not have taken effect"
    yield Cause("doubt", verdict + error)
    if step.error is not None and step.error.type == UNCONFIRMED:
        remedy = f"`graft resume {tree.view.run_id}` checks it again" if tree.view.paused else "Graft keeps checking it"
        yield Cause("job", f"its job may still be running; {remedy}")
    checks = [child for child in step.children if child.status not in FINAL]
    if checks:
        yield Cause("doubt", "its `check` is running", (checks[0].path,))
        return
    target = quote(f"{tree.view.run_id}/{step.path}")
    if took_effect:
        yield Cause("person", f"supply its result with `graft resolve {target} --did --result JSON`")
    else:
        yield Cause("person", f"use `graft resolve {target} --did` if it took effect, or `--did-not` to rerun it")


def upstream_causes(tree: RunTree, step: StepView) -> Iterator[Cause]:
    """Yield the indirect dependencies that block a pending step."""
    waiting, seen = [step], {step.path}
    direct = {other.path for other in tree.needs(step)}
    for other in waiting:
        for need in tree.needs(other):
            if need.status in FINAL or need.path in seen:
                continue
            seen.add(need.path)
            if need.status == "pending":
                waiting.append(need)
            elif need.path not in direct:
                reason = f": {need.reason}" if need.reason else ""
                yield Cause(
                    "need", f"ultimately blocked by {need.path}, which {formatting.status_phrase(need.status)}{reason}"
                )


# Finished steps


def _skipped(tree: RunTree, step: StepView) -> Iterator[Cause]:
    codes = {"when_false": "when", "skipped_itself": "itself"}
    code = "selection" if step.reason == NOT_SELECTED else codes.get(parse_reason(step.reason).kind)
    if code is not None:
        yield Cause(code, step.reason)
        return
    needs = tree.needs(step)
    if step.reason != NOTHING_CAUGHT:
        needs = [dependency for dependency in needs if dependency.status != "succeeded"] or needs
    for need in needs:
        yield Cause("need", f"it depends on {need.path}, which {_describe_outcome(need)}", (need.path,))


def _describe_outcome(step: StepView) -> str:
    reason = error_title(step.error) if step.error is not None else step.reason
    return formatting.status_phrase(step.status) + (f": {reason}" if reason else "")


def _failed(tree: RunTree, step: StepView) -> Iterator[Cause]:
    """Yield the causes of a failure. A scope's failure is attributed to a step inside it."""
    if step.call is not None and _is_handled(tree, step):
        yield Cause("flow", "the flow did not fail with this error")
    if step.error is not None and tree.is_function(step):
        for origin in (origin for origin in step.error.origins() if origin.node != step.path):
            yield Cause("failure", f"its error comes from the failure of {origin.node}", (origin.node,))
    elif step.error is not None and step.children:
        for leaf in step.error.leaves():
            if leaf.node and leaf.node != step.path:
                yield Cause("failure", f"{leaf.node} failed: {error_title(leaf)}", (leaf.node,))
                break
        yield from _not_caught(tree, step, step.error)
    elif step.reason in _LIMITS:
        yield from _stopped(tree, step)
    elif step.status == "timed_out" and step.reason:
        yield Cause("timeout", step.reason)


def _is_handled(tree: RunTree, call: StepView) -> bool:
    """Return whether an async flow has ended for another reason than the failure of one of its calls."""
    function = next(filter(tree.is_function, tree.steps_in(tree.scope(call.path))), None)
    if function is None or function.status not in FINAL:
        return False
    if function.error is not None and len(function.error.cause) >= MAX_CAUSES:
        return False  # the error may omit this call
    errors = [] if function.error is None else [function.error]
    for error in errors:
        errors += error.cause
    return not any(is_in_step(error.node, call.path) for error in errors)


def _not_caught(tree: RunTree, step: StepView, error: ErrorRecord) -> Iterator[Cause]:
    node = tree.node(step)
    if node is None or not node.catch or is_item(step):
        return
    if find_catch(node.catch, error) is None:
        kinds = sorted({leaf.type for leaf in error.leaves()})
        yield Cause("failure", f"no `catch` matches all of its errors: {formatting.join_names(kinds)}")


def _stopped(tree: RunTree, step: StepView) -> Iterator[Cause]:
    """Yield the cause that stopped a step, or that stopped its scope before the step started."""
    reason, scope = step.reason, step.path
    while scope and reason in ("", NEVER_STARTED):
        scope = tree.scope(scope)
        reason = tree.reason(scope)
    if reason not in ("", NEVER_STARTED):
        yield _stop_cause(tree, step.path, scope, reason)


def _stop_cause(tree: RunTree, path: str, target: str, reason: str) -> Cause:
    """Describe why `target` stopped, attributing it to the outermost scope that stopped for the same reason.

    A step or scope whose own timeout expired is itself the origin.
    """
    for scope in tree.scopes(target):
        if tree.reason(scope) != reason or (target and tree.steps[target].status == "timed_out"):
            break
        target = scope
    if reason == CANCELLED_BY_FLOW:
        return Cause("flow", f"the flow stopped waiting for {target}: a deadline, a lost race or a failed branch")
    if parse_reason(reason).kind == "cancelled_by":
        return Cause("person", f"{_name(target)} was {reason}")
    if reason in _LIMITS:
        return Cause("timeout", _LIMITS[reason].format(_name(target)))
    if reason == LOST_RACE:
        return _race(tree, target)
    if reason == STOPPED_OUTSIDE or parse_reason(reason).kind == "superseded":
        return Cause("stopped", f"{_name(target)} was stopped: {reason}")
    return _failure(tree, path, reason) or Cause("failure", f"{_name(target)} stopped early: {reason}")


_LIMITS: Final = {
    TIMEOUT: "the `timeout` of {} expired",
    TOTAL_TIMEOUT: "the `total_timeout` of {} expired",
    FINALLY_TIMEOUT: "the `finally` timeout expired",
}


def _race(tree: RunTree, loser: str) -> Cause:
    for after in tree.races(tree.scope(loser)):
        needs = tree.needs(after)
        if loser in [dependency.path for dependency in needs]:
            won = [dependency for dependency in needs if dependency.status == "succeeded"]
            if won:
                winner = min(won, key=lambda dependency: dependency.ended_at or 0).path
                return Cause("race", f"{winner} finished first, and {after.path} needs only one of them", (winner,))
    return Cause("race", LOST_RACE)


def _failure(tree: RunTree, path: str, reason: str) -> Cause | None:
    """Find the failure that stopped a scope enclosing `path`, among the visible steps or the scopes' errors."""
    for scope in tree.scopes(path):
        if scope and tree.steps[scope].status == "cancelled":
            continue  # its failures are a consequence of the cancellation
        failed = tree.failure(scope, reason)
        error = failed.error if failed is not None else tree.steps[scope].error if scope else tree.view.error
        leaf = None if error is None else next(next(error.leaves()).origins())
        if failed is None and (leaf is None or leaf.node in ("", path)):
            continue
        name = leaf.node if leaf is not None and leaf.node else failed.path if failed is not None else ""
        detail = reason if leaf is None else error_title(leaf)
        return Cause("failure", f"{name} failed in {_name(scope)}: {detail}", (name,))
    return None


def _name(scope: str) -> str:
    return scope or "the run"


_BY_STATUS: Final[dict[str, Callable[[RunTree, StepView], Iterator[Cause]]]] = {
    "pending": _pending,
    "queued": _queued,
    "running": _running,
    "backing_off": _backing_off,
    "waiting": _waiting,
    "uncertain": _uncertain,
    "skipped": _skipped,
    "failed": _failed,
    "timed_out": _failed,
    "cancelled": _stopped,
    "cancelling": _stopped,
}


# Reruns


def _rerun_causes(
    tree: RunTree, step: StepView, events: Sequence[EventView], run_events: Iterable[EventView]
) -> Iterator[Cause]:
    if tree.is_iteration(step) and not step.path.endswith("[0]"):
        loop = tree.scope(step.path)
        yield Cause("round", f"the `until` condition of {loop} was false after the previous iteration", (loop,))
    failed: list[EventView] = []  # consecutive failures with the same reason
    member, has_finished = "", False
    for event in events:
        if parse_reason(event.reason).kind == "not_ready":
            continue
        is_repeat = bool(failed) and event.reason == failed[-1].reason and event.attempt > failed[-1].attempt
        if failed and event.what == "backing_off" and not is_repeat:
            yield _retried(failed)
            failed = []
        if event.what == "backing_off":
            failed.append(event)
        elif has_finished and event.what != "caught":
            yield Cause("generation", describe_retry(event, run_events), at=event.at)
        elif event.what == "queued":
            yield from _queued_again(event, member)
        if event.what == "running":
            member = parse_reason(event.reason).member
        has_finished = event.what in FINAL or (has_finished and event.what == "caught")
    if failed:
        yield _retried(failed)


def _retried(failed: Sequence[EventView]) -> Cause:
    first, last = failed[0], failed[-1]
    which = f"attempt {first.attempt}" if first is last else f"attempts {first.attempt} to {last.attempt}"
    return Cause("retry", f"{which} failed: {first.reason}", at=first.at)


def _queued_again(event: EventView, member: str) -> Iterator[Cause]:
    reason = parse_reason(event.reason)
    if event.reason == LOST_MEMBER:
        where = f"its member {member}" if member else "the process that ran it"
        yield Cause("lost", f"an attempt was lost with {where}", at=event.at)
    elif reason.error_type == LOST_MEMBER:
        yield Cause("lost", f"an attempt was lost when {reason.message}", at=event.at)
    elif reason.error_type == PREEMPTED:
        yield Cause("lost", f"an attempt was restarted after {event.reason}", at=event.at)
    elif reason.kind in ("retried_by", "resolved_by"):
        yield Cause("person", f"it was {event.reason}", at=event.at)
    elif reason.kind == "attributed":
        yield Cause("person", f"it was resolved {event.reason}", at=event.at)
    elif event.reason and event.reason != PLACEABLE and reason.kind != "key_wait":
        yield Cause("answer", event.reason, at=event.at)


def _last(events: Sequence[EventView], what: str) -> int | None:
    return next((event.at for event in reversed(events) if event.what == what), None)


# Compensation


def _undo(tree: RunTree, step: StepView, undo: StepView | None) -> Iterator[Cause]:
    undone = undone_path(step.path)
    if undone is not None:
        because = _because(tree, undone if undone in tree.steps else step.path)
        yield Cause("undoes", f"it compensates for {undone}{because}", (undone,))
    elif undo is not None and undo.status != "skipped":
        if undo.status == "succeeded":
            text = f"undone by {undo.path}"
        else:
            text = f"its undo, {undo.path}, {formatting.status_phrase(undo.status)}" + (
                f": {undo.reason}" if undo.reason else ""
            )
        yield Cause("undone", text + _because(tree, step.path), (undo.path,))


def _because(tree: RunTree, path: str) -> str:
    """Return a "because" clause for an undo, naming the innermost unsuccessful scope or a lost race."""
    inner = path
    for scope in tree.scopes(path):
        status = tree.steps[scope].status if scope else tree.view.status
        if status not in ("running", "succeeded") and (reason := tree.reason(scope)):
            return f", because {_stop_cause(tree, path, scope, reason).text}"
        if (race := _race(tree, inner)).steps and race.steps != (inner,):
            return f", because {race.text}"
        if status != "succeeded" and (failed := tree.first_failed(scope)) is not None:
            return f", because {failed.path} failed"
        inner = scope
    return ""
