"""Idempotency keys that another call may have had, in the history that a restore or a forced failover has lost.

The calls of a task are numbered in the order in which they are made, and the number is part of the key. If several
calls were in progress, their results may now arrive in another order, and so may the calls that follow them. A `check`
would then report the effect of another call.

A journal does not show what a branch will call later. So a key is *contested* as soon as another branch could have
taken it. Waiting for a second call of the task was rejected, because the first has trusted its check by then.
"""

from __future__ import annotations

from itertools import accumulate
from typing import Final

from graft.engine import suspects
from graft.engine.journal import Journal, NamedCall
from graft.engine.operations import key_choice
from graft.engine.records import NONE, Run, Step
from graft.engine.replay_rules import CONTESTED_KEY_RULES
from graft.engine.state import State
from graft.plan.calls import EVENTS

CONTESTED: Final = (
    f"a concurrent call may have had its idempotency key, so look for its effect by its arguments: "
    f"{suspects.MAY_HAVE_RUN.title}"
)


def is_contested(s: State, step: Step) -> bool:
    """Return whether the key of a step, which includes the names of its sub-flows, may have been another's."""
    if s.meta.rules < CONTESTED_KEY_RULES or not suspects.may_have_run(s, step):
        return False
    # Only the time of the latest failover is known, and an earlier one may have changed the order too.
    since = s.meta.failover_at if s.meta.failovers == 1 else 0
    current: Step | None = step
    while current is not None:
        scope = s.scope_of(current)
        if scope.of != NONE:
            # An undo has the ordinal of its call.
            scope = s.scopes[scope.run, scope.of]
        if scope.history is not None and current.ordinal in (journal := s.journal_of(scope)).calls:
            if _has_new_keys(s.run_of(step), journal.calls[current.ordinal]):
                return False
            if _may_be_renumbered(journal, current.ordinal, since):
                return True
        current = s.parent_of(scope)
    return False


def concurrent_tasks(journal: Journal) -> set[str] | None:
    """Return the tasks and flows that several branches have called, or None unless several calls are in progress.

    `once` tasks are left out, since they wait for an operator.
    """
    if _other_calls_in_progress(journal)[-1] < 2:
        return None
    branches: dict[str, set[int]] = {}
    for ordinal, named in journal.calls.items():
        node = journal.node(ordinal)
        if (node.action.is_task or node.action.is_scope) and node.effect != "once":
            branches.setdefault(named.call.name, set()).add(named.call.branch)
    return {name for name, numbers in branches.items() if len(numbers) > 1}


def _has_new_keys(run: Run, call: NamedCall) -> bool:
    """Return whether a call has keys that the lost history cannot have used."""
    is_renewed = run.key_choice is not None and run.key_choice.keys == key_choice.RENEWED
    return is_renewed and call.key_suffix == run.key_suffix


def _may_be_renumbered(journal: Journal, ordinal: int, since: int) -> bool:
    """Return whether the number of a call may depend on the order of the events from the time `since` on."""
    others = _other_calls_in_progress(journal)
    events = (entry for entry in journal.entries if entry.kind in EVENTS)
    races = {position for position, event in enumerate(events, 1) if event.number >= since and others[position]}
    if not races:
        return False
    first_race = min(races)
    name = journal.calls[ordinal].call.name
    namesakes = (named.call for other, named in journal.calls.items() if other <= ordinal and named.call.name == name)
    # A branch may have rivals without a call in progress, which wait for a lock or a queue.
    return any(call.cause in races or (call.branch != 0 and call.cause > first_race) for call in namesakes)


def _other_calls_in_progress(journal: Journal) -> list[int]:
    """Count the calls that could have finished instead of the event at each position, and of the next event."""
    changes = [0] * (journal.events + 2)
    in_progress: set[int] = set()
    position = 0
    for entry in journal.entries:
        if entry.kind in EVENTS:
            position += 1
        if entry.kind == "call" and not (call := journal.calls[entry.ordinal].call).is_timeout:
            in_progress.add(entry.ordinal)
            changes[min(call.cause, position) + 1] += 1
        elif entry.kind == "finish" and entry.ordinal in in_progress:
            in_progress.remove(entry.ordinal)
            changes[position] -= 1
        elif entry.kind == "cancel" and entry.ordinal in in_progress and journal.calls[entry.ordinal].call.is_deadline:
            # No event confirms the cancellation of a timer of the event loop.
            in_progress.remove(entry.ordinal)
            changes[min(entry.number, position) + 1] -= 1
    return list(accumulate(changes))
