"""The state machine of a worker's attempt, over every order of events that its driver can produce."""

import copy

import pytest
from attrs import astuple

from graft.apps.lifecycle import CODE, DELIVERY, REPORT, AttemptLifecycle
from graft.plan import ErrorRecord
from graft.worker.assignment import Outcome

pytestmark = pytest.mark.pure

SUCCESS = Outcome("succeeded", b"1")
FAILURE = Outcome("failed", error=ErrorRecord("python.ValueError", "declined"))
LOSS = Outcome("lost", error=ErrorRecord("lost_member", "it is still running"))
LACK = Outcome("lost", lacks="0" * 64)
CANCELLED = Outcome("cancelled")

FROM_STREAM = {
    "attached": ("cancelled", "left", "disconnected", "refused"),
    "sent": ("committed", "disconnected", "refused"),
    "detached": ("reclaim_sent",),
    "reclaiming": ("resumed", "postponed", "disconnected", "refused"),
}


def possible_events(state):
    if state.code == "received":
        return [("received", None), ("declined", None)]
    names = list(FROM_STREAM.get(state.delivery, ()))
    events = [("sent", state.outcome)] if state.delivery == "attached" and state.outcome else []
    if state.is_running:
        names += ["drain_expired", *(("contact_lost", "contact_confirmed") if state.can_reclaim else ())]
    if state.code == "claiming":
        names += ["claimed", "declined"]
    elif state.is_running:
        events += [("finished", outcome) for outcome in (SUCCESS, FAILURE, LOSS, LACK, CANCELLED)]
        events += [("given_up", LOSS)] if state.is_once else []
    if state.delivery == "attached" and (state.code == "downloading" or state.is_stopping):
        names.append("downloaded")
    if state.code == "downloading":
        events = [event for event in events if event[1] is not LACK]
    return events + [(name, None) for name in names]


def explore(*, is_once, can_reclaim):
    """Yield each reachable step as the state before, the event's outcome, the effects and the state after."""
    pending = [AttemptLifecycle("step", is_once, can_reclaim)]
    seen = set()
    while pending:
        before = pending.pop()
        for event, outcome in possible_events(before):
            after = copy.copy(before)
            yield before, outcome, after.handle(event, outcome), after
            after.epoch = 0
            if (key := repr(astuple(after))) not in seen:
                seen.add(key)
                pending.append(after)


@pytest.mark.parametrize("is_once", [False, True])
@pytest.mark.parametrize("can_reclaim", [False, True])
def test_no_order_of_events_is_illegal_restarts_the_code_or_hides_a_result(is_once, can_reclaim):
    for before, outcome, effects, after in explore(is_once=is_once, can_reclaim=can_reclaim):
        if "start" in effects:
            assert before.code in ("claiming" if is_once else "received", "downloading")
        if outcome is SUCCESS and before.report == "nothing" and before.is_unsettled:
            assert after.outcome is SUCCESS
        if after.outcome is not None and after.outcome.status == "cancelled" and before.outcome is None:
            assert before.code == "cancelled", "the engine would cancel a step that nobody has cancelled"
        if is_once and not (after.is_running or after.is_unsettled) and (before.is_running or before.is_unsettled):
            assert {"remember_end", "remember_result"} & set(effects)


def test_every_state_is_reachable():
    states = [after for *_, after in explore(is_once=True, can_reclaim=True)]
    assert {state.code for state in states} == CODE.keys() - {"received"}
    assert {state.report for state in states} == REPORT.keys()
    assert {state.delivery for state in states} == DELIVERY.keys()


def test_an_illegal_transition_raises():
    state = AttemptLifecycle("step", is_once=False, can_reclaim=True)
    state.handle("received")
    with pytest.raises(KeyError, match="start"):
        state.handle("received")
