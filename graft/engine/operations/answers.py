"""Delivery of approvals and signals to waiting steps.

An approval is addressed to a step; a signal goes to its longest waiter. An early answer is buffered in the run until
its wait starts. An early approval is dropped if the preceding work is rerun or changed.

An async flow gets one signal at a time, and the next once it has reacted. Otherwise a flow that waits for several names
would get them in the order of its waits, and not in the order of sending.

The payload is stored under the digest of the answer's id, and a row in `keys` deduplicates it across restarts. Another
row records that a step has prompted. Answered steps are evicted, so a second approval would otherwise be buffered for
the next generation.

The service checks a payload against every wait in the run's plan. It cannot know the waits that are added later, by a
step or in a sub-flow that an async flow calls. Such a wait becomes `ready` again when it takes a signal, and the leader
decides whether the payload matches. If not, the signal is set aside and the wait continues. An async flow checks its
own signals (`graft.async_flows.signals`).

Timers fire only while a leader drives the run, so an answer can overtake an overdue one. The engine fires that timer
first (`overdue_timer`).

A restore or a forced failover may have lost an answer, so it suspends the timeouts of open waits. They start again in
full once a user can answer: when a member registers or, if the run is paused, when it resumes. Restarting them at the
failover itself would not do, since it is applied offline. A suspended wait has a `timeout` but no `wake`.

A run warns when two of its flows wait for one signal at once. Plans are not checked for this, since a buffered signal
may end one wait before the other starts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from graft.engine import errors, steps
from graft.engine.commands import AnswerWait, Decision
from graft.engine.limits import step_timeout
from graft.engine.operations import handover, interaction, key_choice
from graft.engine.records import ANSWER, NONE, QUESTION, BufferedAnswer, Run, Step, answer_key, digest, value_key
from graft.engine.registries import aliases
from graft.engine.replay_rules import (
    CONTESTED_SIGNAL_RULES,
    EXPIRED_WAIT_RULES,
    HELD_SIGNAL_RULES,
    OVERDUE_TIMER_RULES,
    SIGNAL_TYPE_RULES,
    STALE_ANSWER_RULES,
    SUSPENDED_TIMEOUT_RULES,
)
from graft.engine.scheduler import fairness
from graft.engine.state import State, Timer
from graft.ids import StepKey
from graft.plan.actions import WaitAction
from graft.plan.calls import contested_signal_warning
from graft.plan.quantities import render_duration
from graft.reasons import parse_reason
from graft.statuses import APPROVAL, MAY_BE_UNDONE, NO_ANSWER, REQUEST_PREFIX, SIGNAL, WARNING_PREFIX

MAX_BUFFERED: Final = 1000  # buffered answers per run
MAX_REASON: Final = 400  # characters that describe a signal that was set aside
NOT_WAITING: Final = "the step does not wait for an answer any more"
TOO_LATE: Final = "the answer came too late: the step has timed out"
CLOSED: Final = "its flow has closed that signal"
TOO_MANY: Final = f"{MAX_BUFFERED} answers are kept for it already, and nothing has taken them"


def action_of(s: State, step: Step) -> WaitAction:
    action = s.node_of(step).action
    assert isinstance(action, WaitAction), f"{step} is not a wait"
    return action


def _question_key(run: int, scope: int, ordinal: int) -> bytes:
    return value_key(run, scope, ordinal, QUESTION)


# Waiting


def start_wait(s: State, item: tuple[Step, Decision]) -> None:
    """Start a wait, consuming a buffered answer if there is one."""
    step, decision = item
    if step.status != "ready" or step.reason == NO_ANSWER:
        return  # cancelled earlier on the agenda, or a duplicate decision after a timeout
    if decision.number != step.answer:
        return  # a duplicate decision from before the step took this signal
    if step.answer and decision.error is None:
        steps.finish(s, step, "succeeded", step.reason)
        return
    action, run, key = action_of(s, step), s.run_of(step), steps.key_of(step)
    is_continued = bool(step.answer)
    if decision.error is not None:
        _set_aside(s, step, f"{action.signal} ({step.reason}): {decision.error.title}")
    s.move(step, "wait", SIGNAL + action.signal if action.signal else APPROVAL + decision.reason)
    if not action.signal:
        s.write("values", _question_key(*key), decision.data or b"null")
        s.claim_id(_question_key(*key), run.generation)
    to = action.signal or _address(step.scope, step.ordinal)
    early = next((buffered for buffered in run.buffered_answers if buffered.to == to), None)
    is_offered_later = bool(action.signal) and s.scope_of(step).history is not None
    if early is not None and not is_offered_later and not key_choice.withhold(s, step, early):
        _deliver_buffered(s, step, early)
        return
    step.position = fairness.next_number(s)
    s.listen(step)
    if not action.signal:
        s.call_hook("waiting", run, step)
    elif s.meta.rules >= CONTESTED_SIGNAL_RULES and not run.contested_signal:
        _warn_if_contested(s, run, step, action.signal)
    if is_continued:
        _continue_timeout(s, step)
    else:
        _start_timeout(s, step)
    if s.meta.rules >= EXPIRED_WAIT_RULES and 0 < step.wake <= s.meta.wall:
        s.agenda.append((steps.EXPIRE, step))


def _warn_if_contested(s: State, run: Run, step: Step, signal: str) -> None:
    """Record a warning if another flow of the run waits for the same signal, since a sender cannot choose among them.

    It is enough to look at the longest waiter: until the first warning, all waiters belong to one flow.
    """
    first = s.listeners.first(run.no, signal)
    if first is None or first[1] == step.scope:
        return
    if _enclosing_flow(s, s.steps[first]) == _enclosing_flow(s, step):
        return
    s.edit(run)
    run.contested_signal = signal
    s.record_event(run.no, 0, NONE, "answered", WARNING_PREFIX + contested_signal_warning(signal), run.generation)


def _enclosing_flow(s: State, step: Step) -> int:
    """Return the number of the scope that runs the body of a step's flow or sub-flow."""
    scope = s.scope_of(step)
    while scope.parent_scope != NONE and not (scope.kind == "body" and s.graph_of(scope).block.kind == "flow"):
        scope = s.scopes[scope.run, scope.parent_scope]
    return scope.no


def _set_aside(s: State, step: Step, description: str) -> None:
    """Discard the signal that a step has taken. Its payload stays stored, so that a repeat is still a duplicate."""
    reason = f"set aside an invalid signal {description}"[:MAX_REASON]
    s.record_event(step.run, step.scope, step.ordinal, "answered", reason, 0)
    s.edit(step)
    step.answer = 0
    step.out = 0


def _start_timeout(s: State, step: Step) -> None:
    limit = step_timeout(s, step)
    is_in_review = s.meta.rules >= SUSPENDED_TIMEOUT_RULES and s.run_of(step).pause_note == MAY_BE_UNDONE
    if limit is not None and not is_in_review:
        s.edit(step)
        step.wake = s.meta.wall + limit
        s.set_wake(step.wake, *steps.key_of(step))


def suspend_timeouts(s: State, run: int) -> None:
    """Suspend the timeouts of a run's open waits, whose answers may have been lost."""
    for step in s.steps_of_run(run):
        if step.awaits_answer and step.wake:
            s.edit(step)
            step.wake = 0


def restart_timeouts(s: State, run: int) -> None:
    """Start the suspended timeouts of a run again, unless it is paused."""
    if s.meta.rules >= SUSPENDED_TIMEOUT_RULES and s.meta.failovers and not s.runs[run].paused:
        for step in s.steps_of_run(run):
            if step.awaits_answer and not step.wake:
                _start_timeout(s, step)


def carry_over_approvals(s: State, run: Run) -> None:
    """Carry the open approvals into a new generation, so that each still accepts only one answer."""
    for step in s.steps_of_run(run.no):
        if step.awaits_answer and parse_reason(step.reason).kind != "signal":
            s.claim_id(_question_key(*steps.key_of(step)), run.generation)


def renew_timeout(s: State, step: Step, old_limit: int | None) -> None:
    """Apply the `timeout` of the run's new plan to a waiting step, counted from when it started, unless it expired."""
    limit = step_timeout(s, step)
    if limit == old_limit or 0 < step.wake <= s.meta.wall:
        return
    _continue_timeout(s, step)


def _continue_timeout(s: State, step: Step) -> None:
    """Set the timeout of a wait, counted from when it started."""
    limit = step_timeout(s, step)
    s.edit(step)
    if s.meta.rules >= SUSPENDED_TIMEOUT_RULES and s.meta.failovers and step.started_wall <= s.meta.failover_at:
        step.wake = 0  # counted from its start, the new timeout could expire before a lost answer is repeated
        _start_timeout(s, step)
        return
    step.wake = 0 if limit is None else max(1, step.started_wall - s.meta.clock_offset + limit)
    if step.wake:
        s.set_wake(step.wake, *steps.key_of(step))


def drop_early(s: State, run: Run, is_stale: Callable[[BufferedAnswer], bool]) -> None:
    """Drop stale buffered answers."""
    if s.meta.rules >= STALE_ANSWER_RULES and run.buffered_answers:
        s.edit(run)
        run.buffered_answers = tuple(answer for answer in run.buffered_answers if not is_stale(answer))


def addressee(answer: BufferedAnswer) -> tuple[int, int] | None:
    """Return the scope and the ordinal of the step that an early approval is for; None for a signal."""
    scope, slash, ordinal = answer.to.partition("/")
    return (int(scope), int(ordinal)) if slash and scope.isdecimal() and ordinal.isdecimal() else None


def expire(s: State, step: Step) -> None:
    """End a wait that started after its deadline, unless it has received a buffered signal since."""
    if step.awaits_answer:
        time_out(s, step)


def time_out(s: State, step: Step) -> None:
    """Apply `on_timeout` to an expired wait, unless a signal that came in time is being held back for it."""
    action, node = action_of(s, step), s.node_of(step)
    if s.meta.rules >= HELD_SIGNAL_RULES and (held := _held_signal(s, step, action.signal)) is not None:
        if key_choice.needs_choice(s, step, held):
            key_choice.withhold(s, step, held)
            s.edit(step)
            step.wake = 0  # The timeout is suspended, since the signal came in time.
        else:
            _deliver_buffered(s, step, held)
    elif action.on_timeout == "value":
        s.move(step, "join", NO_ANSWER)
        step.wake = 0
        s.effects.append(steps.decide(s, step))
    elif action.on_timeout == "skip":
        steps.finish(s, step, "skipped", NO_ANSWER)
    else:
        problem = f"no signal {action.signal} came" if action.signal else f"nobody answered {node.name}"
        limit = step_timeout(s, step)  # an upgrade may have removed it after it expired
        when = "in time" if not limit else f"within {render_duration(limit)}"
        error = errors.step_error(s, step, "timeout", f"{problem} {when}")
        steps.finish(s, step, "timed_out", f"{error.type}: {error.title}", error=error)


def _held_signal(s: State, step: Step, name: str) -> BufferedAnswer | None:
    """Return the buffered signal that a wait would get, after the waits ahead of it have had theirs."""
    signals = [answer for answer in s.run_of(step).buffered_answers if answer.to == name]
    if not signals:
        return None
    rank = s.listeners.waiting(step.run, name).index((step.position, steps.key_of(step)))
    return signals[rank] if rank < len(signals) else None


# Delivery


def keys_of(command: AnswerWait) -> list[bytes]:
    """Return the `keys` rows that record whether this answer was seen and whether its step has prompted."""
    question_keys = [] if command.signal else [_question_key(command.run, command.scope, command.ordinal)]
    return [answer_key(command.run, digest(command.id.encode())), *question_keys]


def is_duplicate(s: State, command: AnswerWait) -> bool:
    return bool(s.known_ids[keys_of(command)[0]])


def overdue_timer(s: State, command: AnswerWait) -> tuple[Timer, bool] | None:
    """Return an overdue timer that ends the wait which would take this answer, and whether it is on wall time."""
    run, step = command.run, waiting_step(s, command)
    if step is None or s.meta.rules < OVERDUE_TIMER_RULES:
        return None
    if 0 < step.wake <= s.meta.wall:
        return (step.wake, *steps.key_of(step)), True
    while step is not None:
        scope = s.scope_of(step)
        for deadline, ordinal in ((step.deadline, step.ordinal), (scope.deadline, NONE)):
            if 0 < deadline <= s.time_of(run):
                return (deadline, run, scope.no, ordinal), False
        step = s.parent_of(scope) if scope.status == "running" else None  # a `finally` is shielded
    return None


def overdue_calls(s: State, command: AnswerWait) -> list[Timer]:
    """Return the overdue timers of the async flows around the wait that would take this answer, earliest first."""
    timers, step = list[Timer](), waiting_step(s, command)
    while step is not None:
        if (scope := s.scope_of(step)).history is not None:
            siblings = (call for call in s.live_children(scope) if not call.awaits_answer)
            timers += ((call.wake, *steps.key_of(call)) for call in siblings if 0 < call.wake <= s.meta.wall)
        step = s.parent_of(scope)
    return sorted(timers)


def put_back(s: State, run: Run, signals: Sequence[BufferedAnswer]) -> None:
    """Return signals to the front of the buffer, because the waits that took them were cancelled."""
    s.edit(run)
    run.buffered_answers = (*signals, *run.buffered_answers)


def is_held(s: State, step: Step) -> bool:
    """Return whether a wait belongs to an async flow that has yet to see its previous signal."""
    history = s.scope_of(step).history
    return history is not None and bool(history.receipts)


def offer_soon(s: State, run: Run) -> None:
    """Deliver buffered signals once the waits on the agenda have started."""
    if run.buffered_answers and not any(kind == steps.OFFER and item is run for kind, item in s.agenda):
        s.agenda.append((steps.OFFER, run))


def offer(s: State, run: Run) -> None:
    """Deliver the oldest buffered signals that have a waiter, but only one to each async flow."""
    served, kept = set[int](), list[BufferedAnswer]()
    for answer in run.buffered_answers:
        step = None if (key := s.listeners.peek(run.no, answer.to)) is None else s.steps[key]
        if step is None or step.scope in served or is_held(s, step) or key_choice.withhold(s, step, answer):
            kept.append(answer)
            continue
        if s.scope_of(step).history is not None:
            served.add(step.scope)
        _deliver(s, step, answer)
    if len(kept) < len(run.buffered_answers):
        s.edit(run)
        run.buffered_answers = tuple(kept)


def accept(s: State, run: Run, command: AnswerWait) -> str | None:
    """Deliver or buffer an answer, or return the reason for rejecting it."""
    to = command.signal or _address(command.scope, command.ordinal)
    if is_closed(run, to):
        return CLOSED
    payload = b"null" if command.value is None else command.value
    number = digest(command.id.encode())
    answer = BufferedAnswer(to, number, 0 if command.value is None else digest(payload), command.note)
    step = waiting_step(s, command)
    if step is not None and command.signal and (is_held(s, step) or key_choice.withhold(s, step, answer)):
        step = None
    if step is None:
        rejection = _check_bufferable(s, run, command)
        if rejection is not None:
            return rejection
        s.edit(run)
        run.buffered_answers = (*run.buffered_answers, answer)
        if command.signal:
            s.record_event(run.no, 0, NONE, "answered", f"{SIGNAL}{to}, {answer.why}", run.generation)
        else:
            s.record_event(run.no, command.scope, command.ordinal, "answered", answer.why, 0)
    s.write_value(run.no, number >> 32, number & NONE, ANSWER, payload)
    s.claim_id(answer_key(run.no, number), run.generation)
    if command.signal:
        handover.message_accepted(s, run, command)
        aliases.record_message(s, run, command.id, number)
    if to.startswith(REQUEST_PREFIX):
        interaction.record_request(s, run, to, command.id)
    if step is not None:
        _deliver(s, step, answer)
    return None


def is_closed(run: Run, signal: str) -> bool:
    """Return whether a run's flow has closed a signal."""
    return any(closed.name == signal for closed in run.closed_signals)


def waiting_step(s: State, command: AnswerWait) -> Step | None:
    """Return the step that would take the answer now."""
    key: StepKey | None = (command.run, command.scope, command.ordinal)
    if command.signal:
        key = s.listeners.first(command.run, command.signal)
    step = None if key is None else s.steps.get(key)
    return step if step is not None and step.awaits_answer else None


def _check_bufferable(s: State, run: Run, command: AnswerWait) -> str | None:
    if not command.signal:
        scope = s.scopes.get((run.no, command.scope))
        has_prompted = s.known_ids[_question_key(run.no, command.scope, command.ordinal)] == run.generation
        if scope is None or scope.status == "ended" or has_prompted:
            return NOT_WAITING
        if any(buffered.to == _address(command.scope, command.ordinal) for buffered in run.buffered_answers):
            return "the step was answered before it asked"
    return TOO_MANY if len(run.buffered_answers) >= MAX_BUFFERED else None


def _address(scope: int, ordinal: int) -> str:
    """Return a step's address for buffered answers. It cannot collide with a signal name."""
    return f"{scope}/{ordinal}"


def _deliver_buffered(s: State, step: Step, answer: BufferedAnswer) -> None:
    run = s.run_of(step)
    s.edit(run)
    run.buffered_answers = tuple(buffered for buffered in run.buffered_answers if buffered is not answer)
    _deliver(s, step, answer)


def _needs_type_check(s: State, step: Step) -> bool:
    """Return whether a step waits for a signal of a type that neither the service nor an async flow has checked."""
    scope = s.scope_of(step)
    if s.meta.rules < SIGNAL_TYPE_RULES or not scope.source or scope.history is not None:
        return False
    return bool(action_of(s, step).signal) and s.node_of(step).returns not in (None, "any")


def _deliver(s: State, step: Step, answer: BufferedAnswer) -> None:
    if not answer.digest:
        error = errors.step_error(s, step, "rejected", f"{s.node_of(step).name} was {answer.why}")
        steps.finish(s, step, "failed", answer.why, error=error)
        return
    key_choice.note_delivery(s, step, answer)
    if _needs_type_check(s, step):
        s.move(step, "join", answer.why)
        step.wake = 0
        s.effects.append(steps.decide(s, step))
    else:
        steps.finish(s, step, "succeeded", answer.why)
    step.answer, step.out = answer.number, answer.digest
    if answer.to.startswith(REQUEST_PREFIX):
        interaction.record_receiver(s, step)
