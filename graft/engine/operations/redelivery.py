"""The signals and requests whose waits a rewind removes. `graft.engine.operations.rewind` has the rules.

A wait can go with any scope around it. So the waits of the whole run are listed before the rewind, and again after it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Literal, NamedTuple

from graft.engine import calls
from graft.engine.operations import answers, interaction
from graft.engine.records import NONE, UNDO, BufferedAnswer, Run, Scope, Step
from graft.engine.replay_rules import REWIND_RULES
from graft.engine.state import State
from graft.plan.actions import FailAction, WaitAction

type Cause = Literal["bug", "decision"]


class Wait(NamedTuple):
    """A wait in or below an async flow, and the message that it holds. An approval is no message."""

    step: Step
    message: BufferedAnswer | None


def list_waits(s: State, run: Run) -> list[Wait]:
    """Return the waits of a run's async flows, in the order in which they have ended."""
    root = s.scopes[run.no, 0]
    if s.meta.rules < REWIND_RULES:
        waits = [] if root.history is None else calls.answered_waits(s, root)
    else:
        waits = sorted(_waits_in(s, root, current_steps(s, run), is_async=False), key=lambda step: step.ended_wall)
    return [
        Wait(step, calls.receipt_of(s, step, 0).answer if step.answer and calls.signal_of(s, step) else None)
        for step in waits
    ]


def current_steps(s: State, run: Run) -> dict[int, list[Step]]:
    """Return the steps of a run's current generation by scope, without those that start a compensation."""
    by_scope = defaultdict[int, list[Step]](list)
    for step in s.steps_of_run(run.no):
        if not step.earlier and step.ordinal != UNDO:
            by_scope[step.scope].append(step)
    return by_scope


def _waits_in(s: State, scope: Scope, by_scope: dict[int, list[Step]], *, is_async: bool) -> Iterator[Step]:
    children = by_scope[scope.no]
    cancelled = set[int]()
    if scope.history is not None:
        is_async = True
        journal = s.journal_of(scope)
        cancelled = journal.cancelled()
        finished_at = journal.finish_positions()
        current = journal.calls.keys() - set(scope.abandoned)
        children = [step for step in children if step.ordinal in current]
        children.sort(key=lambda step: finished_at.get(step.ordinal, journal.events + 1))
    for step in children:
        if step.child != NONE:
            yield from _waits_in(s, s.scopes[step.run, step.child], by_scope, is_async=is_async)
        elif is_async and isinstance(s.node_of(step).action, WaitAction) and step.ordinal not in cancelled:
            yield step


def count_returnable(
    s: State, run: Run, waits: list[Wait], from_step: tuple[int, int] | None, *, has_new_code: bool
) -> int:
    """Return how many of a finished run's `waits`, from the first on, would get their messages back."""
    if run.status == "succeeded" or (_list_exceptions(s, run) and not (has_new_code and has_ended_by_bug(s, run))):
        return 0
    named = (index for index, (step, _) in enumerate(waits) if (step.scope, step.ordinal) == from_step)
    return next(named, len(waits))


def has_ended_by_bug(s: State, run: Run) -> bool:
    """Return whether a run has failed by exceptions of its flows, none of which was intended."""
    return set(_list_exceptions(s, run)) == {"bug"}


def _list_exceptions(s: State, run: Run) -> list[Cause]:
    """Return the cause of each exception by which a flow or a sub-flow, and not a step, has ended a run."""
    return list(_exceptions_in(s, s.scopes[run.no, 0], current_steps(s, run)))


def _exceptions_in(s: State, scope: Scope, by_scope: dict[int, list[Step]]) -> Iterator[Cause]:
    if scope.outcome != "failed":
        return
    failed = [step for step in by_scope[scope.no] if step.status == "failed"]
    if scope.history is not None:
        if not scope.history.failed_at:
            yield "bug" if scope.has_bug else "decision"
            return
        finished_at = s.journal_of(scope).finish_positions()
        failed = [step for step in failed if finished_at.get(step.ordinal) == scope.history.failed_at]
    for step in failed:
        if isinstance(s.node_of(step).action, FailAction):
            yield "decision"
        elif step.child != NONE:
            yield from _exceptions_in(s, s.scopes[step.run, step.child], by_scope)


def redeliver(s: State, run: Run, waits: list[Wait], returnable: int) -> list[Wait]:
    """Put back the messages of those `waits` that a rewind has removed. Return the waits whose messages are dropped."""
    remaining = {wait.step for wait in list_waits(s, run)} if waits else set()
    returned = [message for step, message in waits[:returnable] if message and step not in remaining]
    answers.put_back(s, run, returned)
    dropped = [wait for wait in waits[returnable:] if wait.message and wait.step not in remaining]
    if dropped:
        interaction.drop_messages(s, run, [message for _, message in dropped if message])
    return dropped
