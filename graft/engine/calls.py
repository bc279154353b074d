"""Async flows: activations of the flow's function, and the steps that it calls.

The model
---------
An async flow is a body scope whose block ends with the flow's function. The function's step is an ordinary task, except
that an attempt may settle as `suspended`, with the calls that the coroutine is waiting for. Each call becomes a sibling
step. When one finishes, the scope appends an event to its journal (`graft.engine.journal`) and queues the function
again. User code never runs here, and an activation is fenced and recorded atomically like any attempt.
`graft.plan.calls` follows one await all the way; the part here is `settle`, `_start_call`, `call_finished` and `wake`.

A failed call does not fail the scope, and a cancelled scope does not cancel its calls. Both are events, and the
function decides what follows. Only if it cannot, because it is parked or out of time, does the scope take over.
Compensation never involves the function, so it works even if the code is gone.

Invariants
----------
* While the function is suspended, it has seen every event, and at least one of its calls is live.
* The journal determines the state of the coroutine. Whatever breaks that (a retry, an upgrade, a restart) starts a new
  *epoch*, and an activation from another epoch is discarded.
* Signals are received once, one at a time. If the function cancels an answered wait, its signal returns to the buffer.
* No function continues past a `once` step that may or may not have happened (`State.may_continue`).

Restarts
--------
A restart is a success that empties the journal instead of ending the scope. The old steps may have been evicted, and a
record must be in memory to be deleted. So the next activation deletes them, for which `prefetch` loads the run.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from itertools import islice
from typing import Final

from msgspec.structs import replace

from graft.engine import errors, steps
from graft.engine.commands import AttemptSettled, Decision
from graft.engine.graph import PlanGraph
from graft.engine.journal import Entry, Journal, NamedCall, encode_row, template_graph
from graft.engine.operations import answers, expiry, interaction, key_choice, peer_waits
from graft.engine.records import (
    ARGUMENTS,
    ARTIFACTS,
    CALL,
    CONVERTED,
    ENTRY,
    NONE,
    OUT,
    PARAMS,
    RAISED,
    STATE_TOPIC,
    History,
    Receipt,
    Run,
    Scope,
    Step,
    template_key,
    value_key,
)
from graft.engine.replay_rules import (
    BUG_RULES,
    CALL_DETAIL_RULES,
    CONVERSION_RULES,
    FLOW_WARNING_RULES,
    HISTORY_VERSION_RULES,
    LAST_CANCEL_RULES,
    LATE_CALL_RULES,
    OWN_CANCEL_RULES,
    PARKED_CALLEE_RULES,
    PARKING_RULES,
    RENAMED_REPEAT_RULES,
    REWIND_RULES,
    SET_ASIDE_RULES,
    SHIELD_RULES,
    STRICT_RULES,
    WINNING_RETURN_RULES,
)
from graft.engine.scheduler import pools, shared_pools
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.plan.actions import PeerAction, WaitAction
from graft.plan.apps import REPLAY
from graft.plan.calls import EVENTS, HISTORY_VERSION, Activation, Call, NewCall, decode_activation, is_irrevocable
from graft.reasons import parse_reason
from graft.statuses import (
    AWAITING,
    CANCELLED_BY_FLOW,
    DEADLINE,
    EARLIER_GENERATION,
    EXCEPTION_GAVE_UP,
    FINAL,
    GAVE_UP,
    NO_CLEANUP,
    NO_CLEANUP_WHILE_PARKED,
    RESTARTED,
    SLEEPING,
    SUSPENDED,
)

MAX_REASON: Final = 200
"""The most characters in the reason of a function's step."""


def history_of(scope: Scope) -> History:
    """Return the history of a scope that is known to be an async flow."""
    assert scope.history is not None, f"{scope} is not an async flow"
    return scope.history


def _set_history(s: State, scope: Scope, history: History) -> None:
    """Replace the history of a scope.

    Derive `history` from a fresh `history_of`, because most functions here change it, `append` among them.
    """
    s.edit(scope)
    scope.history = history


def function_of(s: State, scope: Scope) -> Step | None:
    """Return the step of the flow's function, if it has been created."""
    return s.step_in(scope, s.graph_of(scope).body[-1])


def append(s: State, scope: Scope, entry: Entry) -> None:
    """Add an entry to a scope's journal, and store it.

    The function gets it in a later page, from `graft.engine.driver.activations.ActivationLookup.read_page`.
    """
    journal = s.edit_journal(scope)
    index = len(journal.entries)
    s.write("values", value_key(scope.run, scope.no, index, ENTRY), encode_row(entry))
    journal.append(entry)
    _set_history(s, scope, history_of(scope)._replace(length=len(journal.entries)))


def start_epoch(s: State, scope: Scope, history: History, journal: Journal, entries: Iterable[Entry]) -> None:
    """Replace a scope's journal with one that has no entries yet, and append `entries` to that.

    The scope's history becomes `history`, in its next epoch and without what referred to the old entries.
    """
    s.set_journal(scope, journal)
    history = history._replace(epoch=history.epoch + 1, consumed=0, failed_at=0, receipts=(), length=0)
    _set_history(s, scope, history)
    scope.has_bug = False
    for entry in entries:
        append(s, scope, entry)


def start_entry(s: State) -> Entry:
    """Return the first entry of a new history, with the latest version that every member can replay."""
    if s.meta.rules < HISTORY_VERSION_RULES:
        return Entry("start", 0, s.meta.clock)
    if s.meta.rules < SHIELD_RULES:
        return Entry("start", 1, s.meta.clock)
    if s.meta.rules < STRICT_RULES:
        return Entry("start", 2, s.meta.clock)
    if s.meta.rules < OWN_CANCEL_RULES:
        return Entry("start", 3, s.meta.clock)
    return Entry("start", HISTORY_VERSION, s.meta.clock)


def begin(s: State, scope: Scope) -> None:
    """Start the history of a new scope. Calls that an earlier generation left in it count as removed."""
    s.edit(scope)
    if scope.history is None:
        first = len(s.graph_of(scope).nodes)
        scope.history = History(first=first, end=first, swept=first)
        journal = Journal(first)
    else:
        journal = s.journal_of(scope).copy(entries=())
    history = history_of(scope)._replace(seen=0, is_rewound=False, has_overrides=False)
    if s.meta.rules >= REWIND_RULES:
        history = history._replace(has_removed=bool(journal.calls))
    start_epoch(s, scope, history, journal, [start_entry(s)])


# Activations


def settle(s: State, item: tuple[Step, AttemptSettled]) -> None:
    """Record an activation that was not interrupted.

    This handles the agenda item `steps.ACTIVATED`, which `steps.settle` adds once it has checked the command's fencing
    token. `graft.engine.driver.activations.Activations.validate` has checked the activation before it entered the log.
    """
    step, command = item
    scope = s.scope_of(step)
    history = history_of(scope)
    if command.adds is None:
        _give_up(s, scope, step, command)
        return

    activation = decode_activation(command.adds)
    if history.swept < history.first:
        _sweep(s, scope)
    if activation.epoch != history.epoch:
        # The activation read a journal that has since been replaced. It is repeated, and does not count as an attempt.
        step.attempt -= 1
        s.move(step, "suspend", AWAITING)
        steps.enqueue(s, step)
        return

    if activation.parking is not None and may_park(scope, s.meta.rules) and command.error is not None:
        _park_on_exception(s, scope, step, command.error, activation)
        return
    if scope.parking is not None:
        # Other code has continued the journal without a rewind.
        _set_history(s, scope, history_of(scope)._replace(failed_at=0))
        scope.parking = None

    if activation.set_aside and s.meta.rules >= SET_ASIDE_RULES:
        for receipt in history_of(scope).receipts:
            if (problem := activation.set_aside.get(receipt.ordinal)) is not None:
                interaction.discard_message(s, s.run_of(scope), receipt.number, receipt.to, f"invalid data: {problem}")
    _record_interaction(s, s.run_of(scope), activation)
    if command.status != SUSPENDED and activation.cancels and s.meta.rules >= LAST_CANCEL_RULES:
        # These calls have ended, so a cancellation matters only if it returns a message or causes an undo.
        affected = {receipt.ordinal for receipt in history.receipts}
        if command.status == "succeeded" and s.meta.rules >= WINNING_RETURN_RULES:
            affected |= s.journal_of(scope).undoable
        _cancel_calls(s, scope, [cancel for cancel in activation.cancels if cancel[0] in affected])
        answers.offer_soon(s, s.run_of(scope))
    if command.status == SUSPENDED:
        _suspend(s, scope, step, activation)
    elif command.status == "succeeded":
        _record_return(s, scope, step, command, activation)
    else:
        _record_exception(s, scope, step, command, activation)


def may_park(scope: Scope, rules: int) -> bool:
    """Return whether an exception can park a flow. That of a sub-flow goes to its caller."""
    return rules >= PARKING_RULES and scope.parent_scope == NONE and scope.status == "running"


def _park_on_exception(s: State, scope: Scope, step: Step, error: ErrorRecord, activation: Activation) -> None:
    """Park a function instead of failing it. `graft.engine.operations.parking` continues it."""
    _set_history(s, scope, history_of(scope)._replace(failed_at=activation.failed_at, seed=activation.seed))
    scope.parking = activation.parking
    if step.release:
        # The current release may have the fix already.
        s.agenda.append((steps.REFUSED, (step, error)))
        return
    step.error = error
    step.is_resumed = False
    steps.park(s, step, f"{EXCEPTION_GAVE_UP}{error.title}"[:MAX_REASON])


def _record_interaction(s: State, run: Run, activation: Activation) -> None:
    """Store the state and the replies of an activation, and wake the runs that wait for them."""
    interaction.record_activation(s, run, activation)
    if activation.published:
        peer_waits.wake(s, run, (STATE_TOPIC,))
    if activation.replies:
        peer_waits.requests_changed(s, run, [interaction.request_number(reply.id) for reply in activation.replies])


def _record_return(s: State, scope: Scope, step: Step, command: AttemptSettled, activation: Activation) -> None:
    """Finish a function that has returned, or that restarts."""
    _set_history(s, scope, history_of(scope)._replace(seed=activation.seed))
    reason = ""
    if activation.restarts:
        s.write("values", value_key(scope.run, scope.no, NONE, ARGUMENTS), command.value)
        reason = RESTARTED
    elif s.meta.rules >= FLOW_WARNING_RULES and parse_reason(command.reason).kind == "warning":
        reason = command.reason
    steps.finish(s, step, "succeeded", reason, value=command.value)


def _record_exception(s: State, scope: Scope, step: Step, command: AttemptSettled, activation: Activation) -> None:
    """Finish a function that has raised an exception. If the command has no error, that was its cancellation."""
    _set_history(s, scope, history_of(scope)._replace(failed_at=activation.failed_at, seed=activation.seed))
    scope.has_bug = activation.is_bug and s.meta.rules >= BUG_RULES
    error = command.error
    if error is None:
        steps.finish(s, step, "cancelled", scope.reason, error=None)
    else:
        reason = f"{error.type}: {error.title}"
        steps.finish(s, step, "failed", reason[:MAX_REASON], error=error)


def _give_up(s: State, scope: Scope, step: Step, command: AttemptSettled) -> None:
    """Handle a function that cannot run or replay. It is parked, unless it has done nothing or is being cancelled."""
    error = command.error
    assert error is not None, f"{step} failed without an error"
    if step.release and scope.status == "running" and (error.type == REPLAY or s.journal_of(scope).calls):
        # The agenda passes it to `graft.engine.operations.releases.handle_refusal`.
        s.agenda.append((steps.REFUSED, (step, error)))
        return
    if step.release and scope.status != "running" and s.scopes[scope.run, 0].outcome == "cancelled":
        _cancel_without_cleanup(s, scope, step)
        return
    has_caller = scope.no != 0 or bool(s.run_of(scope).starter)
    protects_caller = has_caller and error.type == REPLAY and s.meta.rules >= PARKED_CALLEE_RULES
    if scope.status != "running" or not (s.journal_of(scope).calls or scope.parking or protects_caller):
        reason = f"{error.type}: {error.title}"
        steps.finish(s, step, "failed", reason[:MAX_REASON], error=error)
        return
    step.error = error
    step.is_resumed = False
    reason = f"{GAVE_UP}: {error.title}"
    steps.park(s, step, reason[:MAX_REASON])


def _cancel_without_cleanup(s: State, scope: Scope, function: Step) -> None:
    """Finish the function of a cancelled scope, which its code cannot resume to handle the cancellation."""
    note = NO_CLEANUP if function.release else NO_CLEANUP_WHILE_PARKED
    steps.finish(s, function, "cancelled", f"{scope.reason}; {note}")


def _suspend(s: State, scope: Scope, step: Step, activation: Activation) -> None:
    """Record the calls and cancellations of an activation, and suspend the function until the next event."""
    journal = s.edit_journal(scope)
    for digest, data in activation.templates.items():
        if digest not in journal.templates:
            _add_template(s, scope, journal, digest, bytes(data))
    for ordinal, data in activation.conversions.items():
        s.write("values", value_key(scope.run, scope.no, ordinal, CONVERTED), bytes(data))
        append(s, scope, Entry("convert", ordinal))
    for patch in activation.patches:
        append(s, scope, Entry("patch", int(patch.is_patched), patch.position, name=patch.name))

    # Cancellations come first, so that new waits receive the signals that cancelled ones return.
    _cancel_calls(s, scope, activation.cancels)
    removed: _RemovedCalls = {}
    if history_of(scope).has_removed:
        removed = _removed_calls(scope, journal)
    for new in activation.calls:
        _start_call(s, scope, new, removed)

    history = history_of(scope)
    history = history._replace(
        end=journal.end,
        seen=activation.seen,
        consumed=activation.consumed,
        seed=activation.seed,
        is_rewound=history.is_rewound and activation.seen < history.seen,
        has_removed=any(removed.values()),
        receipts=tuple(receipt for receipt in history.receipts if receipt.position > activation.seen),
    )
    _set_history(s, scope, history)
    answers.offer_soon(s, s.run_of(scope))

    # Events may have arrived while the activation ran, or just now, from calls that finished at once.
    has_unseen_events = activation.seen != journal.events
    has_acted = bool(activation.calls or activation.cancels)
    step.lost = 0
    step.is_resumed = has_unseen_events or has_acted or _has_attempts(s, scope)
    reason = f"{AWAITING}{activation.waits_at}"
    s.move(step, "suspend", reason[:MAX_REASON])
    if has_unseen_events:
        wake(s, scope)


def _add_template(s: State, scope: Scope, journal: Journal, digest: int, data: bytes) -> None:
    """Store a template, and declare its shared pools and those of its other pools that do not exist yet."""
    graph = template_graph(data)
    journal.templates[digest] = graph
    s.write("values", template_key(scope.run, digest), data)
    new_pools = [(name, pool) for name, pool in pools.declared(graph).items() if name not in s.pools]
    pools.declare(s, new_pools)
    shared_pools.declare(s, s.run_of(scope), shared_pools.declared(graph))


def _has_attempts(s: State, scope: Scope) -> bool:
    """Return whether a call will soon cause an event. If none does, watchers must be told that the function waits."""
    for ordinal in s.children[scope.run, scope.no]:
        step = s.steps[scope.run, scope.no, ordinal]
        if step.member or step.status == "queued":
            return True
    return False


def wake(s: State, scope: Scope) -> None:
    """Queue the function if it is suspended. If it is running, its outcome will show whether it has to run again.

    The scheduler takes the step from its queue and emits a `StartAttempt`. The member that runs it continues in
    `graft.engine.driver.attempts.Attempts.start`, and gives the attempt an `ActivationLookup` with the next page.
    """
    function = function_of(s, scope)
    if function is not None and function.is_suspended:
        s.edit(function)
        # Starting the step increments `attempt`, but users should not see each activation as a retry.
        function.attempt -= 1
        steps.enqueue(s, function)


def replay(s: State, scope: Scope) -> None:
    """Have the function replay its journal, because its code has changed."""
    history = history_of(scope)
    _set_history(s, scope, history._replace(epoch=history.epoch + 1, consumed=0))
    function = function_of(s, scope)
    if function is not None and s.is_parked(function):
        steps.renew(s, function, s.run_of(scope).reason)
    if scope.parking is not None:
        # The engine passes it to `graft.engine.operations.parking.continue_with_new_code`.
        s.repaired_scopes.append(scope)
    wake(s, scope)


# Calls

_RemovedCalls = dict[str, list[int]]
"""The ordinals of the calls that a retry has removed, in ascending order, by the name of their node."""


def repeatable_calls(scope: Scope, journal: Journal) -> list[int]:
    """Return the ordinals of the removed calls whose place a new call may take."""
    abandoned = set(scope.abandoned)
    return [ordinal for ordinal in journal.removed() if ordinal not in abandoned]


def _removed_calls(scope: Scope, journal: Journal) -> _RemovedCalls:
    """Return the removed calls that the function has not made again."""
    removed: _RemovedCalls = {}
    for ordinal in repeatable_calls(scope, journal):
        name = journal.calls[ordinal].call.name
        removed.setdefault(name, []).append(ordinal)
    return removed


def _start_call(s: State, scope: Scope, new: NewCall, removed: _RemovedCalls) -> None:
    """Record a call, and create its step. When that step ends, `graft.engine.scopes` calls `call_finished`.

    If a retry has removed an equal call, this one takes its place, and with it the idempotency key and any evidence of
    an effect. A call with other arguments must not reuse that key. If the retry has kept the step of the equal call,
    this one finishes at once. In an app, a call that has only gained arguments or fields counts as equal.
    """
    journal = s.journal_of(scope)
    call = new.call
    if s.meta.rules < CALL_DETAIL_RULES:
        # Stored logs of these rules were applied without these fields.
        call = replace(call, unwinds=None, python=0, drew_at=0, names=())

    name = call.name
    if new.repeats in journal.calls and s.meta.rules >= RENAMED_REPEAT_RULES:
        name = journal.calls[new.repeats].call.name
    namesakes = removed.get(name, [])
    ordinal = _find_equal_call(journal, new, namesakes)
    if ordinal is None:
        ordinal = _record_new_call(s, scope, call, bytes(new.arguments))
        superseded = namesakes
    else:
        namesakes.remove(ordinal)
        is_kept = journal.is_kept(ordinal)
        _record_repeated_call(s, scope, ordinal, call, bytes(new.arguments))
        if is_kept:
            step = s.steps[scope.run, scope.no, ordinal]
            # Marking the step as edited makes the next drain evict it from memory.
            s.edit(step)
            call_finished(s, scope, step)
            return
        superseded = []

    step = steps.create(s, scope, ordinal)
    # The function must learn of an earlier generation's `once` effect, even if it has already cancelled the call.
    needs_verdict = s.meta.rules >= REWIND_RULES and step.may_have_effect and s.node_of(step).effect == "once"
    if needs_verdict:
        _start_step(s, scope, step, superseded)
    if new.cancelled_at:
        _cancel_calls(s, scope, [(ordinal, new.cancelled_at)])
    if step.status not in FINAL and not needs_verdict:
        _start_step(s, scope, step, superseded)


def _find_equal_call(journal: Journal, new: NewCall, namesakes: Iterable[int]) -> int | None:
    """Return the ordinal of the first removed call whose place a new call can take, or None."""
    for ordinal in namesakes:
        if journal.calls[ordinal].call.digest != new.call.digest and ordinal != new.repeats:
            continue
        # A call that is already cancelled must not use up a kept result.
        if new.cancelled_at and journal.is_kept(ordinal):
            continue
        return ordinal
    return None


def _record_new_call(s: State, scope: Scope, call: Call, arguments: bytes) -> int:
    """Add a call to the journal under the next ordinal, and return that."""
    journal = s.journal_of(scope)
    ordinal = journal.end
    name = journal.unique_name(call.name, s.graph_of(scope).ordinals, history_of(scope).restarts)
    if arguments != b"{}":
        s.write("values", value_key(scope.run, scope.no, ordinal, ARGUMENTS), arguments)
    _store_call(s, scope, ordinal, NamedCall(name, call, key_suffix=s.run_of(scope).key_suffix))
    append(s, scope, Entry("call", ordinal))
    return ordinal


def _record_repeated_call(s: State, scope: Scope, ordinal: int, call: Call, arguments: bytes) -> None:
    """Add a call to the journal in place of a removed one, whose name and idempotency keys it takes."""
    previous = s.journal_of(scope).calls[ordinal]
    step = s.steps.get((scope.run, scope.no, ordinal))
    has_scope = step is not None and step.child != NONE
    is_changed = (call.template, call.digest) != (previous.call.template, previous.call.digest)
    if step is not None and has_scope and is_changed and not previous.is_kept and s.meta.rules >= REWIND_RULES:
        has_scope = not _try_to_adapt_scope(s, step, s.journal_of(scope).templates[call.template])
    if previous.is_kept or has_scope:
        # The records of a kept step or of a sub-flow depend on the plan that they were made with.
        call = replace(call, template=previous.call.template)
        if call.digest != previous.call.digest:
            # They also depend on the recorded arguments, to which a later release has added something.
            call = replace(call, digest=previous.call.digest, summary=previous.call.summary)
            call = replace(call, name=previous.call.name, release=previous.call.release)
    elif call.digest != previous.call.digest:
        s.write("values", value_key(scope.run, scope.no, ordinal, ARGUMENTS), arguments)
    if not previous.is_kept:
        _forget_conversion(s, (scope.run, scope.no, ordinal))
    _store_call(s, scope, ordinal, NamedCall(previous.name, call, key_suffix=previous.key_suffix))
    append(s, scope, Entry("call", ordinal))


def _try_to_adapt_scope(s: State, step: Step, template: PlanGraph) -> bool:
    """Prepare the retained scope of a sub-flow for another template. Return False if its effects need the old one."""
    child = s.scopes[step.run, step.child]
    node = template.blocks[0].nodes[0]
    if child.history is not None and not node.layers and node.action.opens() == child.block:
        block = template.blocks[child.block]
        if block.is_async and len(block.nodes) == len(s.graph_of(child).static.nodes):
            return True

    # The scope does not fit. If it holds nothing but the names of calls, the new code matters more than those.
    retained = steps_within(s, s.scope_of(step), {step.ordinal})
    if any(inner.child == NONE or inner.may_have_effect for inner in retained[1:]):
        return False
    for inner in retained:
        s.children.pop((inner.run, inner.child), None)
        s.drop_scope(s.scopes[inner.run, inner.child])
    for inner in retained[1:]:
        s.delete(inner)
    s.edit(step)
    step.child = NONE
    return True


def steps_within(s: State, scope: Scope, ordinals: Container[int]) -> list[Step]:
    """Return some steps of a scope, followed by all the steps inside them."""
    by_scope: dict[int, list[Step]] = {}
    for step in s.steps_of_run(scope.run):
        by_scope.setdefault(step.scope, []).append(step)
    found = [step for step in by_scope[scope.no] if step.ordinal in ordinals]
    # The list grows during the loop.
    for step in found:
        found.extend(by_scope.get(step.child, ()))
    return found


def _start_step(s: State, scope: Scope, step: Step, superseded: list[int]) -> None:
    """Start the step of a call. `superseded` has the removed calls of its node, if it took the place of none."""
    call = s.journal_of(scope).calls[step.ordinal].call
    if not call.template:
        reason = DEADLINE if call.is_timeout else SLEEPING
        steps.start_timer(s, step, call.sleep_ms, reason)
    elif s.node_of(step).effect == "once" and (
        any(_had_effect(s, scope, other) for other in superseded) or _supersede_unchecked(s, step, superseded)
    ):
        # The step's check would look for another idempotency key, so only a user can decide.
        s.move(step, "join")
        s.move(step, "doubt", EARLIER_GENERATION)
        s.call_hook("waiting", s.run_of(step), step)
    elif signal_of(s, step):
        # A wait for a signal needs no decision, so all the waits of an activation start together. The agenda passes
        # it to `answers.start_wait`.
        s.move(step, "join")
        step.started_wall = s.meta.clock
        decision = Decision(scope.no, step.ordinal, "wait")
        s.agenda.append((steps.WAIT, (step, decision)))
    elif isinstance(action := s.node_of(step).action, PeerAction) and action.operation == "close":
        peer_waits.close_signal(s, step, action.signal)
    elif _is_too_late(s, step):
        s.move(step, "join")
        step.started_wall = s.meta.clock
        error = errors.step_error(s, step, "timeout", "its time was over before it started")
        steps.finish(s, step, "timed_out", f"{error.type}: {error.title}", error=error)
    else:
        steps.become_ready(s, step)


def _forget_conversion(s: State, key: StepKey) -> None:
    """Delete the value that the message of a wait was converted to, because the wait starts again or is removed."""
    if s.meta.rules >= CONVERSION_RULES:
        s.write("values", value_key(*key, CONVERTED), None)


def _store_call(s: State, scope: Scope, ordinal: int, named: NamedCall) -> None:
    """Put a call in `Journal.calls`, and write its row."""
    s.replace_call(scope, ordinal, named)
    s.write("values", value_key(scope.run, scope.no, ordinal, CALL), encode_row(named))


def set_kept(s: State, scope: Scope, ordinal: int, *, is_kept: bool) -> None:
    """Record whether a retry keeps the step of a call that it removes. Other steps are ignored."""
    if scope.history is None:
        return
    journal = s.journal_of(scope)
    if journal.is_kept(ordinal) != is_kept:
        _store_call(s, scope, ordinal, replace(journal.calls[ordinal], is_kept=is_kept))


def _is_too_late(s: State, step: Step) -> bool:
    """Return whether a call has no time left to start in. A wait still starts, since its answer may be buffered."""
    node = s.node_of(step)
    if (
        s.meta.rules < LATE_CALL_RULES
        or isinstance(node.action, WaitAction)
        or step.may_have_effect
        or step.child != NONE
    ):
        return False
    return node.timeout_ms == 0 or node.total_timeout_ms == 0


def receipt_of(s: State, wait: Step, position: int) -> Receipt:
    """Return the receipt for the signal that has ended a wait at a position."""
    return Receipt(position, wait.ordinal, signal_of(s, wait), wait.answer, wait.out, wait.reason)


def answered_waits(s: State, scope: Scope) -> list[Step]:
    """Return the waits in the journal that have a message, in order. A cancelled wait has given its message back."""
    journal = s.journal_of(scope)
    cancelled = journal.cancelled()
    finished = (s.step_in(scope, ordinal) for ordinal in journal.finish_positions() if ordinal not in cancelled)
    return [step for step in finished if step is not None and step.answer and signal_of(s, step)]


def signal_of(s: State, step: Step) -> str:
    """Return the name of the signal that a step waits for, or an empty string."""
    action = s.node_of(step).action
    if isinstance(action, WaitAction):
        return action.signal
    return ""


def _had_effect(s: State, scope: Scope, ordinal: int) -> bool:
    """Return whether a removed call may have had its effect."""
    step = s.steps.get((scope.run, scope.no, ordinal))
    if step is None:
        return False
    return step.may_have_effect or s.journal_of(scope).is_kept(ordinal)


def _supersede_unchecked(s: State, step: Step, removed: list[int]) -> bool:
    """Return whether a new call may repeat a removed one that has failed unchecked, and record that if so.

    Each such failure holds up only one call. Otherwise a user would have to resolve every later call of a loop.
    """
    for ordinal in removed:
        failed = s.steps.get((step.run, step.scope, ordinal))
        if failed is None or not failed.earlier or failed.is_superseded:
            continue
        if steps.needs_check(failed, s.node_of(step)):
            s.edit(failed)
            failed.is_superseded = True
            # If the run ends before a user has answered, the next retry must not simply run the new call.
            step.is_unchecked = True
            step.failed_wall = failed.failed_wall
            return True
    return False


def _cancel_calls(s: State, scope: Scope, cancels: Iterable[tuple[int, int]]) -> None:
    """Cancel calls for the function. If one has its effect all the same, that is undone when the flow ends."""
    journal = s.journal_of(scope)
    receipts = history_of(scope).receipts
    reason = CANCELLED_BY_FLOW
    if scope.status == "cancelling":
        reason = scope.reason

    returned: list[Receipt] = []
    for ordinal, position in cancels:
        append(s, scope, Entry("cancel", ordinal, position))
        for receipt in receipts:
            if receipt.ordinal == ordinal:
                returned.append(receipt)
        step = s.step_in(scope, ordinal)
        if step is None:
            continue
        if ordinal in journal.undoable and not is_irrevocable(s.node_of(step)):
            s.edit(step)
            # As for the loser of a race in a DAG, its outcome does not count, and its effect is undone at the end.
            step.neutral = True
        if step.status in FINAL:
            continue
        if s.is_open(step) or step.status == "uncertain":
            # The agenda passes the step to `graft.engine.scopes.cancel_step`.
            s.agenda.append((steps.CANCEL, (step, reason)))
        elif not (
            step.member and _is_cancelled_by_sibling(journal, ordinal, position) and steps.let_finish(s, step, reason)
        ):
            steps.cancel(s, step, reason)

    if returned:
        # These waits were answered, but the function cancelled them before it saw that. Their signals go back to the
        # buffer, in the order in which they were received.
        remaining = tuple(receipt for receipt in receipts if receipt not in returned)
        _set_history(s, scope, history_of(scope)._replace(receipts=remaining))
        returned.sort()
        signals = [receipt.answer for receipt in returned]
        answers.put_back(s, s.run_of(scope), signals)


def _is_cancelled_by_sibling(journal: Journal, ordinal: int, position: int) -> bool:
    """Return whether the event at `position` is the end of another call of the same node, as in a failing map."""
    events = (entry for entry in reversed(journal.entries) if entry.kind in EVENTS)
    event = next(islice(events, max(0, journal.events - position), None), None)
    if event is None or event.kind != "finish":
        return False
    return journal.calls[event.ordinal].call.name == journal.calls[ordinal].call.name


def call_finished(s: State, scope: Scope, step: Step) -> None:
    """Pass the end of a call to the function, unless that has finished or does not wait for it.

    The order of these events in the journal decides every race, in the first execution and in each replay.
    """
    function = function_of(s, scope)
    journal = s.journal_of(scope)
    signal = signal_of(s, step)
    if signal:
        # Another flow may be next in line for this signal.
        answers.offer_soon(s, s.run_of(scope))
    if function is None or function.status in FINAL:
        return
    is_withdrawn = step.status == "cancelled" and step.reason in (CANCELLED_BY_FLOW, scope.reason)
    if is_withdrawn and journal.calls[step.ordinal].call.is_deadline:
        return

    if step.answer and signal:
        # The random numbers of a rejected message may have become ids, so the next one must not draw them again.
        salt = key_choice.salt_of(s.run_of(scope)) ^ len(scope.abandoned)
        append(s, scope, Entry("finish", step.ordinal, s.meta.clock, salt))
        receipt = receipt_of(s, step, journal.events)
        history = history_of(scope)
        _set_history(s, scope, history._replace(receipts=(*history.receipts, receipt)))
    else:
        append(s, scope, Entry("finish", step.ordinal, s.event_time or s.meta.clock))
        s.event_time = None
    wake(s, scope)


# Ending


def request_stop(s: State, scope: Scope) -> bool:
    """Ask the function of a cancelled scope to clean up. Return False if there is no need, or it cannot."""
    parking = scope.parking
    scope.parking = None
    function = function_of(s, scope)
    if function is None or function.status in FINAL:
        return False
    if parking is not None and parking.has_unwound:
        # The exception has run its cleanup.
        return False
    if not history_of(scope).seen:
        # No activation has been recorded, so there is nothing to clean up.
        return False
    if s.is_parked(function):
        if function.release or s.meta.rules >= PARKING_RULES:
            _cancel_without_cleanup(s, scope, function)
        return False
    append(s, scope, Entry("stop", 0, s.meta.clock))
    wake(s, scope)
    return True


def release_uncertain(s: State, scope: Scope) -> None:
    """Complete the cancellations that waited for a verdict, if no function is left that could continue past them."""
    parent = s.parent_of(scope)
    if parent is not None and s.may_continue(parent):
        return
    for step in s.steps_of_run(scope.run):
        if step.status == "uncertain" and step.ending and not step.job and not s.may_continue(step):
            # The agenda passes the step to `graft.engine.scopes.cancel_step`.
            s.agenda.append((steps.CANCEL, (step, scope.reason)))


def is_restarting(s: State, scope: Scope) -> bool:
    """Return whether a scope is an async flow whose function has ended with a restart."""
    if scope.history is None or scope.outcome != "succeeded":
        return False
    function = function_of(s, scope)
    return function is not None and function.reason == RESTARTED


def restart(s: State, scope: Scope) -> None:
    """Start the next history of a scope that has no live steps."""
    old = history_of(scope)
    function = function_of(s, scope)
    assert function is not None, f"{scope} restarts without a function"

    # The function becomes the scope's only unfinished step.
    s.move_scope(scope, "restart")
    scope.outcome = ""
    scope.remaining = 1
    scope.open = 1
    scope.abandoned = ()

    history = old._replace(
        first=old.end,
        restarts=old.restarts + 1,
        seen=0,
        seed=0,
        has_removed=False,
        has_overrides=True,
    )
    start_epoch(s, scope, history, Journal(old.end), [start_entry(s)])
    peer_waits.reopen_signals(s, s.run_of(scope), lambda closed: scope.no in closed.scopes)

    s.move(function, "restart")
    function.attempt = 0
    function.ended_wall = 0
    s.children[scope.run, scope.no][function.ordinal] = None
    steps.enqueue(s, function)


def _sweep(s: State, scope: Scope) -> None:
    """Delete the steps of the histories before a restart. Their calls stay until their events expire."""
    history = history_of(scope)
    steps_by_scope: dict[int, list[Step]] = {}
    for step in s.steps_of_run(scope.run):
        steps_by_scope.setdefault(step.scope, []).append(step)

    # The list grows during the loop, by the steps inside each sub-flow that is deleted.
    obsolete = [step for step in steps_by_scope[scope.no] if step.ordinal >= history.swept]
    for step in obsolete:
        key = steps.key_of(step)
        for slot in (OUT, ARGUMENTS, RAISED, ARTIFACTS):
            s.write("values", value_key(*key, slot), None)
        _forget_conversion(s, key)
        s.delete(step)
        child = s.scopes.get((step.run, step.child))
        if child is not None:
            obsolete.extend(steps_by_scope.get(child.no, ()))
            s.write("values", value_key(child.run, child.no, NONE, PARAMS), None)
            s.children.pop((child.run, child.no), None)
            s.drop_scope(child)

    expiry.record_old_history(s, scope, obsolete)
    _set_history(s, scope, history_of(scope)._replace(swept=history.first))
    scope.retained_bound = 0
