"""Async flows: activations of the flow's function, and the steps that it calls.

The model
---------
An async flow is a body scope whose block ends with the flow's function. The function's step is an ordinary task, except
that an attempt may settle as `suspended`, with the calls that the coroutine is waiting for. Each call becomes a sibling
step. When one finishes, the scope appends an event to its journal (`graft.engine.journal`) and queues the function
again. User code never runs here, and an activation is fenced and recorded atomically like any attempt.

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

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from graft.engine import errors, steps
from graft.engine.commands import AttemptSettled, Decision
from graft.engine.journal import Entry, Journal, NamedCall, encode_row, template_graph
from graft.engine.operations import answers, expiry, interaction, key_choice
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
    BufferedAnswer,
    History,
    Receipt,
    Scope,
    Step,
    template_key,
    value_key,
)
from graft.engine.scheduler import pools
from graft.engine.state import State
from graft.ids import StepKey
from graft.plan.actions import WaitAction
from graft.plan.calls import HISTORY_VERSION, Activation, NewCall, decode_activation, is_irrevocable
from graft.statuses import (
    AWAITING,
    CANCELLED_BY_FLOW,
    DEADLINE,
    EARLIER_GENERATION,
    FINAL,
    GAVE_UP,
    RESTARTED,
    SLEEPING,
    SUSPENDED,
    WARNING_PREFIX,
)

MAX_REASON: Final = 200


def history_of(scope: Scope) -> History:
    assert scope.history is not None, f"{scope} is not an async flow"
    return scope.history


def update(s: State, scope: Scope, **changes: object) -> None:
    s.edit(scope)
    scope.history = history_of(scope)._replace(**changes)  # type: ignore[arg-type]


def function_of(s: State, scope: Scope) -> Step | None:
    return s.step_in(scope, s.graph_of(scope).body[-1])


def append(s: State, scope: Scope, entry: Entry) -> None:
    journal = s.edit_journal(scope)
    s.write("values", value_key(scope.run, scope.no, len(journal.entries), ENTRY), encode_row(entry))
    journal.append(entry)
    update(s, scope, length=len(journal.entries))


def start_epoch(s: State, scope: Scope, journal: Journal, entries: Iterable[Entry], **changes: object) -> None:
    """Replace a scope's journal with one that has no entries yet, and append `entries` to that."""
    s.set_journal(scope, journal)
    update(s, scope, epoch=history_of(scope).epoch + 1, consumed=0, failed_at=0, receipts=(), length=0, **changes)
    for entry in entries:
        append(s, scope, entry)


def start_entry(s: State) -> Entry:
    """Return the first entry of a new history, with the latest version that every member can replay."""
    return Entry("start", HISTORY_VERSION if s.meta.rules >= 10 else 0, s.meta.clock)


def begin(s: State, scope: Scope) -> None:
    """Start the history of a new scope. Calls that an earlier generation left in it count as removed."""
    s.edit(scope)
    if scope.history is None:
        first = len(s.graph_of(scope).nodes)
        scope.history, journal = History(first=first, end=first, swept=first), Journal(first)
    else:
        journal = s.journal_of(scope).copy(())
    start_epoch(s, scope, journal, [start_entry(s)], seen=0, is_rewound=False, has_overrides=False)


# Activations


def settle(s: State, item: tuple[Step, AttemptSettled]) -> None:
    """Record an activation that was not interrupted."""
    step, command = item
    scope = s.scope_of(step)
    history = history_of(scope)
    activation = None if command.adds is None else decode_activation(command.adds)
    if history.swept < history.first and activation is not None:
        _sweep(s, scope)
    if activation is not None and activation.epoch == history.epoch:
        interaction.record_activation(s, s.run_of(scope), activation)
    if activation is None:
        _give_up(s, scope, step, command)
    elif activation.epoch != history.epoch:
        step.attempt -= 1
        s.move(step, "suspend", AWAITING)
        steps.enqueue(s, step)
    elif command.status == SUSPENDED:
        _suspend(s, scope, step, activation)
    elif command.status == "succeeded":
        update(s, scope, seed=activation.seed)
        if activation.restarts:
            s.write("values", value_key(scope.run, scope.no, NONE, ARGUMENTS), command.value)
        warning = command.reason if s.meta.rules >= 10 and command.reason.startswith(WARNING_PREFIX) else ""
        steps.finish(s, step, "succeeded", RESTARTED if activation.restarts else warning, value=command.value)
    else:
        update(s, scope, failed_at=activation.failed_at, seed=activation.seed)
        status, error = "cancelled" if command.error is None else "failed", command.error
        reason = scope.reason if error is None else f"{error.type}: {error.title}"[:MAX_REASON]
        steps.finish(s, step, status, reason, error=error)


def _give_up(s: State, scope: Scope, step: Step, command: AttemptSettled) -> None:
    """Handle a function that cannot run or replay. It is parked, unless it has done nothing or is being cancelled."""
    assert command.error is not None, f"{step} failed without an error"
    summary = f"{command.error.type}: {command.error.title}"
    if scope.status != "running" or not s.journal_of(scope).calls:
        steps.finish(s, step, "failed", summary[:MAX_REASON], error=command.error)
        return
    step.error, step.is_resumed = command.error, False
    steps.park(s, step, f"{GAVE_UP}: {command.error.title}"[:MAX_REASON])


def _suspend(s: State, scope: Scope, step: Step, activation: Activation) -> None:
    journal = s.edit_journal(scope)
    for digest, data in activation.templates.items():
        if digest not in journal.templates:
            journal.templates[digest] = graph = template_graph(bytes(data))
            s.write("values", template_key(scope.run, digest), bytes(data))
            pools.declare(s, [pool for pool in pools.declared(graph).items() if pool[0] not in s.pools])
    for ordinal, data in activation.conversions.items():
        s.write("values", value_key(scope.run, scope.no, ordinal, CONVERTED), bytes(data))
        append(s, scope, Entry("convert", ordinal))
    _cancel_calls(s, scope, activation.cancels)  # first, so that new waits receive the signals that these return
    removed = _removed_calls(journal) if history_of(scope).has_removed else {}
    for new in activation.calls:
        _start_call(s, scope, new, removed)
    update(
        s,
        scope,
        end=journal.end,
        seen=activation.seen,
        consumed=activation.consumed,
        seed=activation.seed,
        is_rewound=history_of(scope).is_rewound and activation.seen < history_of(scope).seen,
        has_removed=any(removed.values()),
        receipts=tuple(receipt for receipt in history_of(scope).receipts if receipt.position > activation.seen),
    )
    answers.offer_soon(s, s.run_of(scope))
    is_idle = activation.seen == journal.events
    step.lost, step.is_resumed = (
        0,
        not is_idle or bool(activation.calls or activation.cancels) or _has_attempts(s, scope),
    )
    s.move(step, "suspend", f"{AWAITING}{activation.waits_at}"[:MAX_REASON])
    if not is_idle:
        wake(s, scope)


def _has_attempts(s: State, scope: Scope) -> bool:
    """Return whether a call will soon cause an event. If none does, watchers must be told that the function waits."""
    children = (s.steps[scope.run, scope.no, ordinal] for ordinal in s.children[scope.run, scope.no])
    return any(step.member or step.status == "queued" for step in children)


def wake(s: State, scope: Scope) -> None:
    """Queue the function if it is suspended. If it is running, its outcome will show whether it has to run again."""
    if (step := function_of(s, scope)) is not None and step.is_suspended:
        s.edit(step)
        step.attempt -= 1
        steps.enqueue(s, step)


def replay(s: State, scope: Scope) -> None:
    """Have the function replay its journal, because its code has changed."""
    update(s, scope, epoch=history_of(scope).epoch + 1, consumed=0)
    if (step := function_of(s, scope)) is not None and s.is_parked(step):
        steps.renew(s, step, s.run_of(scope).reason)
    wake(s, scope)


# Calls

_Removed = dict[str, list[int]]


def _removed_calls(journal: Journal) -> _Removed:
    by_name: _Removed = {}
    for ordinal in journal.removed():
        by_name.setdefault(journal.calls[ordinal].call.name, []).append(ordinal)
    return by_name


def _start_call(s: State, scope: Scope, new: NewCall, removed: _Removed) -> None:
    """Create the step of a call.

    If a retry has removed an equal call, this one takes its place, and with it the idempotency key and any evidence of
    an effect. A call with other arguments must not reuse that key. If the retry has kept the step of the equal call,
    this one finishes at once.
    """
    journal, call = s.journal_of(scope), new.call
    if s.meta.rules < 10:
        # An older member drops these fields, and all members must retry alike.
        call = replace(call, unwinds=None, python=0, drew_at=0, names=())
    namesakes = removed.get(call.name, [])
    equals = (ordinal for ordinal in namesakes if journal.calls[ordinal].call.digest == call.digest)
    ordinal = next((i for i in equals if not (new.cancelled_at and journal.is_kept(i))), journal.end)
    is_kept = journal.is_kept(ordinal)
    if ordinal == journal.end:
        key_suffix = s.run_of(scope).key_suffix
        name = journal.unique_name(call.name, s.graph_of(scope).ordinals, history_of(scope).restarts)
        if bytes(new.arguments) != b"{}":
            s.write("values", value_key(scope.run, scope.no, ordinal, ARGUMENTS), bytes(new.arguments))
    else:
        namesakes.remove(ordinal)
        name, previous = journal.calls[ordinal].name, s.steps.get((scope.run, scope.no, ordinal))
        key_suffix = journal.calls[ordinal].key_suffix
        if is_kept or (previous is not None and previous.child != NONE):  # those records depend on their plan
            call = replace(call, template=journal.calls[ordinal].call.template)
        if not is_kept:
            _forget_conversion(s, (scope.run, scope.no, ordinal))
        namesakes = []
    _store_call(s, scope, ordinal, NamedCall(name, call, key_suffix=key_suffix))
    append(s, scope, Entry("call", ordinal))
    if is_kept:
        step = s.steps[scope.run, scope.no, ordinal]
        s.edit(step)  # The next drain evicts it.
        call_finished(s, scope, step)
        return
    step = steps.create(s, scope, ordinal)
    if new.cancelled_at:
        _cancel_calls(s, scope, [(ordinal, new.cancelled_at)])
    if step.status in FINAL:
        return
    if not call.template:
        steps.start_timer(s, step, call.sleep_ms, DEADLINE if call.is_timeout else SLEEPING)
    elif s.node_of(step).effect == "once" and any(_had_effect(s, scope, other) for other in namesakes):
        s.move(step, "join")  # its check would look for another idempotency key, so only a user can decide
        s.move(step, "doubt", EARLIER_GENERATION)
        s.call_hook("waiting", s.run_of(step), step)
    elif _signal_of(s, step):  # it needs no decision, so all the waits of an activation start together
        s.move(step, "join")
        step.started_wall = s.meta.clock
        s.agenda.append((steps.WAIT, (step, Decision(scope.no, ordinal, "wait"))))
    elif _is_too_late(s, step):
        s.move(step, "join")
        step.started_wall = s.meta.clock
        error = errors.step_error(s, step, "timeout", "its time was over before it started")
        steps.finish(s, step, "timed_out", f"{error.type}: {error.title}", error=error)
    else:
        steps.become_ready(s, step)


def _forget_conversion(s: State, key: StepKey) -> None:
    """Delete the value that the message of a wait was converted to, because the wait starts again or is removed."""
    if s.meta.rules >= 10:
        s.write("values", value_key(*key, CONVERTED), None)


def _store_call(s: State, scope: Scope, ordinal: int, named: NamedCall) -> None:
    s.replace_call(scope, ordinal, named)
    s.write("values", value_key(scope.run, scope.no, ordinal, CALL), encode_row(named))


def set_kept(s: State, scope: Scope, ordinal: int, *, is_kept: bool) -> None:
    """Record whether a retry keeps the step of a call that it removes. Other steps are ignored."""
    if scope.history is not None and s.journal_of(scope).is_kept(ordinal) != is_kept:
        _store_call(s, scope, ordinal, replace(s.journal_of(scope).calls[ordinal], is_kept=is_kept))


def _is_too_late(s: State, step: Step) -> bool:
    """Return whether a call has no time left to start in. A wait still starts, since its answer may be buffered."""
    node = s.node_of(step)
    if s.meta.rules < 10 or isinstance(node.action, WaitAction) or step.may_have_effect or step.child != NONE:
        return False
    return 0 in (node.timeout_ms, node.total_timeout_ms)


def _signal_of(s: State, step: Step) -> str:
    action = s.node_of(step).action
    return action.signal if isinstance(action, WaitAction) else ""


def _had_effect(s: State, scope: Scope, ordinal: int) -> bool:
    step = s.steps.get((scope.run, scope.no, ordinal))
    return step is not None and (step.may_have_effect or s.journal_of(scope).is_kept(ordinal))


def _cancel_calls(s: State, scope: Scope, cancels: Iterable[tuple[int, int]]) -> None:
    """Cancel calls for the function. If one has its effect all the same, that is undone when the flow ends."""
    journal, receipts, returned = s.journal_of(scope), history_of(scope).receipts, list[Receipt]()
    reason = scope.reason if scope.status == "cancelling" else CANCELLED_BY_FLOW
    for ordinal, position in cancels:
        append(s, scope, Entry("cancel", ordinal, position))
        returned += (receipt for receipt in receipts if receipt.ordinal == ordinal)
        if (step := s.step_in(scope, ordinal)) is None:
            continue
        if ordinal in journal.undoable and not is_irrevocable(s.node_of(step)):
            s.edit(step)
            step.neutral = True
        if step.status in FINAL:
            continue
        if s.is_open(step) or step.status == "uncertain":
            s.agenda.append((steps.CANCEL, (step, reason)))
        else:
            steps.cancel(s, step, reason)
    if returned:
        update(s, scope, receipts=tuple(receipt for receipt in receipts if receipt not in returned))
        answers.put_back(s, s.run_of(scope), [BufferedAnswer(*receipt[2:]) for receipt in sorted(returned)])


def call_finished(s: State, scope: Scope, step: Step) -> None:
    """Pass the end of a call to the function, unless that has finished or does not wait for it."""
    function, journal, signal = function_of(s, scope), s.journal_of(scope), _signal_of(s, step)
    if signal:  # another flow may be next in line for it
        answers.offer_soon(s, s.run_of(scope))
    if function is None or function.status in FINAL:
        return
    is_withdrawn = step.status == "cancelled" and step.reason in (CANCELLED_BY_FLOW, scope.reason)
    if is_withdrawn and journal.calls[step.ordinal].call.is_deadline:
        return
    salt = key_choice.salt_of(s.run_of(scope)) if step.answer and signal else 0
    append(s, scope, Entry("finish", step.ordinal, s.meta.clock, salt))
    if step.answer and signal:
        receipt = Receipt(journal.events, step.ordinal, signal, step.answer, step.out, step.reason)
        update(s, scope, receipts=(*history_of(scope).receipts, receipt))
    wake(s, scope)


# Ending


def request_stop(s: State, scope: Scope) -> bool:
    """Ask the function of a cancelled scope to clean up. Return False if there is no need, or it cannot."""
    function = function_of(s, scope)
    if function is None or function.status in FINAL or s.is_parked(function) or not history_of(scope).seen:
        return False
    append(s, scope, Entry("stop", 0, s.meta.clock))
    wake(s, scope)
    return True


def release_uncertain(s: State, scope: Scope) -> None:
    """Complete the cancellations that waited for a verdict, if no function is left that could continue past them."""
    if (parent := s.parent_of(scope)) is None or not s.may_continue(parent):
        for step in s.steps_of_run(scope.run):
            if step.status == "uncertain" and step.ending and not step.job and not s.may_continue(step):
                s.agenda.append((steps.CANCEL, (step, scope.reason)))


def is_restarting(s: State, scope: Scope) -> bool:
    function = None if scope.history is None or scope.outcome != "succeeded" else function_of(s, scope)
    return function is not None and function.reason == RESTARTED


def restart(s: State, scope: Scope) -> None:
    """Start the next history of a scope that has no live steps."""
    history, function = history_of(scope), function_of(s, scope)
    assert function is not None
    s.move_scope(scope, "restart")
    scope.outcome, scope.remaining, scope.open = "", 1, 1
    changes = {"first": history.end, "restarts": history.restarts + 1, "seen": 0, "seed": 0, "has_overrides": True}
    start_epoch(s, scope, Journal(history.end), [start_entry(s)], has_removed=False, **changes)
    s.move(function, "restart")
    function.attempt = function.ended_wall = 0
    s.children[scope.run, scope.no][function.ordinal] = None
    steps.enqueue(s, function)


def _sweep(s: State, scope: Scope) -> None:
    """Delete the steps of the histories before a restart. Their calls stay until their events expire."""
    history, by_scope = history_of(scope), dict[int, list[Step]]()
    for step in s.steps_of_run(scope.run):
        by_scope.setdefault(step.scope, []).append(step)
    obsolete = [step for step in by_scope[scope.no] if step.ordinal >= history.swept]
    for step in obsolete:
        for slot in (OUT, ARGUMENTS, RAISED, ARTIFACTS):
            s.write("values", value_key(*steps.key_of(step), slot), None)
        _forget_conversion(s, steps.key_of(step))
        s.delete(step)
        if (child := s.scopes.get((step.run, step.child))) is not None:
            obsolete += by_scope.get(child.no, ())
            s.write("values", value_key(child.run, child.no, NONE, PARAMS), None)
            s.children.pop((child.run, child.no), None)
            s.drop_scope(child)
    expiry.record_old_history(s, scope, obsolete)
    update(s, scope, swept=history.first)
    scope.retained_bound = 0
