"""Resumption of a run that an exception has parked, by a retry, by other code, or without its latest message.

`graft.engine.calls.settle` parks the function of a run's own flow, and records nothing of its last activation. The
run stays live, so it keeps its alias, its mailbox and its undos. Its failed steps stay as they are, for inspection.

To continue, the journal is rewound as for the retry of a failed run (`graft.engine.operations.rewind`), which takes
back the unwinding too. A new release can cause that in any command, so all the records of a parked run stay in memory.

A *rejection* rewinds to before the message instead. Its wait and the calls that it has caused are *abandoned*: their
steps stay, with their undos, but no later call takes their place. The next message would otherwise get their results
and their idempotency keys.

A rewind cannot take back an effect. So it needs the user's consent if cleanup has run, or if a rejected message has
changed something. Without that, other code only replays the journal as it is.

`on_error` is not in the plan, so a run follows the code that it has now.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from graft.engine import calls, shared_state, steps, undo
from graft.engine.commands import RejectMessage, RetryRun
from graft.engine.journal import Journal
from graft.engine.operations import answers, interaction, peer_waits, releases, reopen
from graft.engine.operations.redelivery import Wait, list_waits, redeliver
from graft.engine.operations.rewind import Cause, ending_position, is_cleanup, rewind
from graft.engine.records import NONE, STATE_TOPIC, UNDO, ClosedSignal, Scope, Step
from graft.engine.state import State
from graft.plan.calls import Parking, is_function
from graft.statuses import REOPENED, SLEEPING


def parked_scope(s: State, run: int) -> Scope | None:
    """Return the root scope of a run if an exception has parked it, and its function is not being tried again."""
    scope = s.scopes.get((run, 0))
    if scope is None or scope.parking is None:
        return None
    function = calls.function_of(s, scope)
    return scope if function is not None and s.is_parked(function) else None


def _parking_of(scope: Scope) -> Parking:
    assert scope.parking is not None, f"{scope} is not parked"
    return scope.parking


# Ways to continue


def retry(s: State, scope: Scope, command: RetryRun) -> str | None:
    """Continue from the exception, or from the step that the command names. Return the reason for refusing."""
    named = s.steps.get((command.run, command.scope, command.ordinal))
    if _is_busy(s, scope):
        # A mistake has ended the function without unwinding it, so there is nothing to take back.
        return reopen.retry(s, command)
    if named is calls.function_of(s, scope):
        named = None
    elif command.ordinal != NONE and (named is None or not _is_call(s, scope, named)):
        return "name a step that the flow has called"
    _rewind(s, scope, _parking_of(scope), command.note or REOPENED, list_waits(s, s.run_of(scope)), named)
    return None


def continue_with_new_code(s: State) -> None:
    """Rewind the parked runs that this section has moved or upgraded, unless that needs consent."""
    while s.repaired_scopes:
        scope = s.repaired_scopes.pop(0)
        if scope.parking is not None and not _is_busy(s, scope) and not steps_since_exception(s, scope):
            _rewind(s, scope, scope.parking, s.run_of(scope).reason, list_waits(s, s.run_of(scope)))


def reject_message(s: State, command: RejectMessage) -> str | None:
    """Continue a run as if it had not received the message that parked it. Return the reason for refusing."""
    scope = parked_scope(s, command.run)
    if scope is None or _parking_of(scope).message != command.ordinal:
        return "it is not parked by that message"
    run = s.run_of(scope)
    if command.generation != run.generation:
        return "it has been retried in the meantime"
    if _is_busy(s, scope):
        return "some of its steps have not finished: wait for them, or cancel them"

    parking = _parking_of(scope)
    wait = s.steps[run.no, scope.no, parking.message]
    function = calls.function_of(s, scope)
    assert function is not None
    assert function.error is not None, f"{function} is parked without an error"
    reason = f"it parked the run ({function.error.title[: calls.MAX_REASON]}), and was {command.note}"
    interaction.discard_message(s, run, wait.answer, calls.signal_of(s, wait), reason)
    interaction.restore_fields(s, run, parking.restored_fields)
    peer_waits.requests_changed(s, run, [wait.answer])
    if parking.restored_fields:
        peer_waits.wake(s, run, (STATE_TOPIC,))

    journal = s.journal_of(scope)
    others = [other for other in list_waits(s, run) if other.step is not wait]
    abandoned = sorted(_caused_by_message(journal, parking).difference(scope.abandoned))
    s.edit(scope)
    scope.abandoned = (*scope.abandoned, *abandoned)
    before_message = Parking(journal.finish_positions()[wait.ordinal], reruns_call=True)
    _rewind(s, scope, before_message, f"a message was {command.note}", others)
    releases.move_to_current(s, run)
    return None


def _is_busy(s: State, scope: Scope) -> bool:
    """Return whether a call is in progress that is neither a timer nor a wait."""
    return any(not (step.wake or step.awaits_answer) for step in _live_calls(s, scope))


def _live_calls(s: State, scope: Scope) -> list[Step]:
    return [step for step in s.live_children(scope) if scope.is_call(step.ordinal)]


def _is_call(s: State, scope: Scope, step: Step) -> bool:
    """Return whether a step is in the journal, or is in the body of a sub-flow that is."""
    if step.ordinal == UNDO or s.graph_of(s.scope_of(step)).role != "body":
        return False
    return _outermost(s, step).ordinal in s.journal_of(scope).order()


# Effects that need consent


def steps_since_exception(s: State, scope: Scope) -> list[Step]:
    """Return the steps that make it unsafe to continue from the exception.

    They are cleanup, which may have reversed an earlier step; steps whose random numbers may now go to others; and
    waits for messages that the flow has handled since, and would handle again.
    """
    journal = s.journal_of(scope)
    position = _parking_of(scope).position
    seen = calls.history_of(scope).seen
    finished_at = journal.finish_positions()
    later = {ordinal for ordinal, at in finished_at.items() if at >= position}
    found = [wait for wait in calls.answered_waits(s, scope) if position < finished_at[wait.ordinal] <= seen]
    for step in _effects(s, calls.steps_within(s, scope, later)):
        if journal.calls[_outermost(s, step).ordinal].call.drew_at >= position or _is_cleanup(s, step, position):
            found.append(step)
    return found


def _is_cleanup(s: State, step: Step, position: int) -> bool:
    """Return whether a step belongs to the cleanup of the parked flow, or of a sub-flow that has not succeeded."""
    for ancestor in _lineage(s, step):
        scope = s.scope_of(ancestor)
        if scope.outcome == "succeeded" or not scope.is_call(ancestor.ordinal):
            continue
        journal = s.journal_of(scope)
        ending = position
        if scope.parking is None:
            ending = ending_position(journal, calls.history_of(scope).failed_at)
        named = journal.calls.get(ancestor.ordinal)
        if named is not None and is_cleanup(named.call, ending):
            return True
    return False


def effects_since_message(s: State, scope: Scope) -> list[Step]:
    """Return the steps that were called after the message, and whose effect a rejection would leave in place."""
    journal = s.journal_of(scope)
    position = journal.finish_positions()[_parking_of(scope).message]
    later = {ordinal for ordinal, named in journal.calls.items() if named.call.cause >= position}
    effects = _effects(s, calls.steps_within(s, scope, later.difference(scope.abandoned)))
    return list(dict.fromkeys((*effects, *steps_since_exception(s, scope))))


def _effects(s: State, candidates: list[Step]) -> Iterator[Step]:
    """Yield the steps that may have had an effect, and have not been undone."""
    undone = undo.undone_in(s, candidates)
    for step in candidates:
        if step.ordinal == UNDO or s.graph_of(s.scope_of(step)).role != "body":
            continue
        node = s.node_of(step)
        is_impure = node.action.is_task and node.effect != "pure" and not is_function(node)
        has_acted = step.is_in_doubt or (is_impure and undo.has_effect(step))
        has_acted |= step.peer is not None and step.peer.is_done
        if has_acted and step.ordinal not in undone.get(step.scope, ()):
            yield step


def _caused_by_message(journal: Journal, parking: Parking) -> set[int]:
    """Return the wait of the message, the calls that it has led to, and the cleanup."""
    finished_at = journal.finish_positions()
    received_at = finished_at[parking.message]
    positions = {received_at}
    cancelled_at = {entry.ordinal: entry.number for entry in journal.entries if entry.kind == "cancel"}
    for ordinal, position in finished_at.items():
        if cancelled_at.get(ordinal, journal.calls[ordinal].call.cause) in positions:
            positions.add(position)
    caused = {parking.message}
    for ordinal in journal.order():
        call = journal.calls[ordinal].call
        if call.cause in positions or is_cleanup(call, parking.position):
            caused.add(ordinal)
    # An earlier retry of the same message has removed these.
    caused.update(ordinal for ordinal in journal.removed() if journal.calls[ordinal].call.cause >= received_at)
    return caused


# Lookups


def _lineage(s: State, step: Step | None) -> Iterator[Step]:
    while step is not None:
        yield step
        step = s.parent_of(s.scope_of(step))


def _outermost(s: State, step: Step) -> Step:
    return list(_lineage(s, step))[-1]


# The rewind


def _rewind(s: State, scope: Scope, cut: Parking, note: str, waits: list[Wait], named: Step | None = None) -> None:
    """Rewind the journal to `cut`, or to the step `named` if that is earlier, and queue the function.

    Those of `waits` that are removed give their messages back.
    """
    start_generation(s, scope, note)
    for step in _live_calls(s, scope):
        steps.end(s, step, "cancelled", note)
        scope.open -= 1
    journal = s.journal_of(scope)
    made = current_calls(s, scope)
    cause = Cause(cut.position, set() if named is None else {_outermost(s, named).ordinal}, parking=cut)
    everything = reopen.RerunSet({}, s.steps_of_run(scope.run))
    reserved_keys = Counter[str]()

    def can_reopen(step: Step) -> bool:
        return step is not named and not step.is_undone and reopen.can_reopen_call(s, step, everything, reserved_keys)

    plan = rewind(journal, made, cause, can_reopen, s.meta.clock, s.meta.rules)
    rerun = rerun_set(s, scope, plan.removed | plan.reopened, [] if named is None else [(named.scope, named.ordinal)])
    for ordinal in scope.abandoned:
        calls.set_kept(s, scope, ordinal, is_kept=False)
    reopen.apply_rewind(s, scope, made, cause, plan, rerun)
    continue_calls(s, scope, [made[ordinal] for ordinal in sorted(plan.reopened)], rerun)
    redeliver(s, s.run_of(scope), waits, len(waits))
    queue_function(s, scope, note)


def current_calls(s: State, scope: Scope) -> dict[int, Step]:
    """Return the steps of a flow's calls by ordinal, except those that are abandoned."""
    ordinals = sorted(s.journal_of(scope).calls.keys() - set(scope.abandoned))
    return {ordinal: step for ordinal in ordinals if (step := s.step_in(scope, ordinal)) is not None}


def start_generation(s: State, scope: Scope, note: str) -> None:
    """Start a generation of an unfinished run, so that repeated steps get new fencing tokens."""
    run = s.run_of(scope)
    s.edit(run)
    run.generation += 1
    if not run.paused:
        run.reason = note
        s.record_event(run.no, 0, NONE, run.status, note, run.generation)
    answers.drop_early(s, run, lambda answer: answers.addressee(answer) is not None)
    s.edit(scope)
    scope.parking = None


def rerun_set(s: State, scope: Scope, ordinals: set[int], named: list[tuple[int, int]]) -> reopen.RerunSet:
    """Delete the undos that have run inside some calls, and return the steps that have to run again there."""
    inside = calls.steps_within(s, scope, ordinals)
    inner_scopes = [s.scopes[scope.run, step.child] for step in inside if step.child != NONE]
    undone = undo.delete_undo_scopes(s, inner_scopes, inside)
    return reopen.select_steps(s, s.run_of(scope), undone, named)


def continue_calls(s: State, scope: Scope, reopened: Iterable[Step], rerun: reopen.RerunSet) -> None:
    """Reopen sub-flows, and start sleeps again so that they end when they would have."""
    for step in reopened:
        call = s.journal_of(scope).calls[step.ordinal].call
        if call.template:
            reopen.reopen_call(s, step, rerun)
            continue
        reopen.reset_step(s, step, rerun)
        sleep = steps.create(s, scope, step.ordinal)
        steps.start_timer(s, sleep, step.started_wall + call.sleep_ms - s.meta.clock, SLEEPING)
        sleep.started_wall = step.started_wall


def queue_function(s: State, scope: Scope, note: str) -> None:
    """Reopen the signals that removed calls have closed, and continue the function of a rewound flow."""
    run = s.run_of(scope)

    def is_reopened(closed: ClosedSignal) -> bool:
        is_abandoned = closed.scopes[0] == scope.no and closed.ordinal in scope.abandoned
        return is_abandoned or reopen.is_removed(s, run, closed)

    peer_waits.reopen_signals(s, run, is_reopened)
    shared_state.rebuild(s, run)
    function = calls.function_of(s, scope)
    if function is not None and s.is_parked(function):
        steps.renew(s, function, note)
