"""The choice of the children that are retried with their parent (`graft.engine.operations.joint_retries`).

A child is left alone if its parent has handled its failure and continued. The parent may have started a replacement,
which no retry takes back, and the work would then be done twice. But a child that was cancelled with its call has not
failed by itself, so it continues if the retry removes that call.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.operations.joint_retries import Grant, grant_key
from graft.engine.operations.rewind import ending_position
from graft.engine.records import END_TOPIC, NONE, Run, Scope, Step
from graft.engine.steps import key_of
from graft.ids import StepKey
from graft.plan.calls import EVENTS
from graft.reasons import parse_reason
from graft.statuses import BAD


class FailedChild(NamedTuple):
    """A child to retry. `was_awaited` is False if its parent ended before it came to wait for it."""

    run: Run
    was_awaited: bool


def may_continue(view: StateView, child: Run) -> bool:
    """Return whether a failed child is still wanted: no user has dismissed it, and no newer run has its alias."""
    latest = view.run_by_alias(child.alias) if child.alias else child
    return not child.dismissed and latest is not None and latest.no == child.no


def is_failed_child(view: StateView, parent: Run, run: Run) -> bool:
    """Return whether `parent` has started a run that then failed, or that was cancelled along with its call."""
    is_cancelled_by_parent = run.status == "cancelled" and parse_reason(run.reason).kind == "cancelled_with_call"
    has_failed = run.status in BAD or is_cancelled_by_parent
    return has_failed and run.starter == parent.id and run.no > parent.no and may_continue(view, run)


def failed_children(
    view: StateView, values: Values, parent: Run, from_step: StepKey | None, is_removed: Callable[[Step], bool]
) -> Iterator[FailedChild]:
    """Yield the children to retry with a finished run.

    `from_step` is the step that the user has named, if any. `is_removed` tells whether the retry discards a step.
    """
    calls = defaultdict[int, list[Step]](list)
    for scope in view.scopes_of(parent.no):
        if scope.history is None:
            continue
        for step in view.steps_in(parent.no, scope.no):
            if step.peer is not None:
                calls[step.peer.no].append(step)
    outcomes = _Outcomes(values, from_step)
    for no, steps in calls.items():
        child = view.run(no)
        if child is not None and is_failed_child(view, parent, child):
            waits = [step for step in steps if _is_failed_wait(step)]
            if not all(map(outcomes.is_handled, waits)) or (
                child.status == "cancelled" and any(map(is_removed, waits))
            ):
                yield FailedChild(child, was_awaited=True)
            elif not waits and _was_never_handled(view, parent, child):
                yield FailedChild(child, was_awaited=False)


def _was_never_handled(view: StateView, parent: Run, child: Run) -> bool:
    """Return whether no earlier generation, whose waits a retry has discarded, can have handled a child's failure."""
    return parent.generation == 1 or unused_grant(view, parent, child) is not None


def unused_grant(view: StateView, parent: Run, child: Run) -> Grant | None:
    """Return the latest grant for the retry of a child, unless that has been retried since."""
    row = view.get("values", grant_key(parent.no, child.no))
    grant = None if row is None else msgspec.msgpack.decode(row, type=Grant)
    return grant if grant is not None and grant.child_generation == child.generation else None


def _is_failed_wait(step: Step) -> bool:
    return step.status != "succeeded" and not step.earlier and step.peer is not None and step.peer.topic == END_TOPIC


class _Outcomes:
    """The outcomes that the async flows of one run have handled before they failed."""

    def __init__(self, values: Values, from_step: StepKey | None) -> None:
        self._values = values
        self._from_step = from_step
        self._handled: dict[int, set[int]] = {}

    def is_handled(self, step: Step) -> bool:
        """Return whether a flow has continued after a step, or after one around it, that the user has not named."""
        if key_of(step) == self._from_step:
            return False
        scope = self._values.scope(step.run, step.scope)
        if scope.no not in self._handled:
            self._handled[scope.no] = self._handled_calls(scope)
        if step.ordinal in self._handled[scope.no]:
            return True
        if scope.parent_scope == NONE:
            return False
        parent = self._values.step(step.run, scope.parent_scope, scope.parent_ordinal)
        return parent is not None and self.is_handled(parent)

    def _handled_calls(self, scope: Scope) -> set[int]:
        """Return the ordinals of the calls that finished before the event that ended a flow."""
        if scope.history is None or (journal := self._values.journal(scope)) is None:
            return set()
        events = [entry for entry in journal.entries if entry.kind in EVENTS]
        if ending := ending_position(journal, scope.history.failed_at):
            del events[ending - 1 :]
        return {event.ordinal for event in events if event.kind == "finish"}
