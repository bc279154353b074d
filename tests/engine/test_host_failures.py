"""A member that cannot start worker hosts gets no steps."""

import pytest

from graft.engine.commands import RULES, RegisterMember
from graft.plan import Retry
from tests.simulators.engine.invariants import check
from tests.support.engines import EngineHarness, flow, task

KEY = (1, 0, 0)


def report(harness, member, failure):
    command = RegisterMember(
        member, harness.incarnations[member], harness.slots, rules=RULES, host_failure=failure, **harness.stamp()
    )
    harness.apply(command)
    check(harness.engine.state)


@pytest.fixture
def harness():
    harness = EngineHarness()
    harness.register("a")
    report(harness, "a", "no Python")
    return harness


def test_steps_go_to_other_members(harness):
    harness.register("b")
    harness.start(flow(task("x"), task("y")))
    assert [attempt.member for attempt in harness.attempts.values()] == ["b", "b"]


def test_timeout_bounds_the_wait_and_names_the_cause(harness):
    harness.start(flow(task("x", timeout_ms=10_000, effect="once", retry=Retry())))
    step = harness.engine.state.steps[KEY]
    assert step.reason == "unplaceable: worker hosts cannot start on a: no Python"
    harness.reload()
    step = harness.engine.state.steps[KEY]
    harness.timers(10_000)
    assert (step.status, step.may_have_effect) == ("timed_out", False)
    assert (
        step.error.title
        == "x never began: no member could take it within 10s; worker hosts cannot start on a: no Python"
    )


def test_after_recovery_timeout_does_not_bound_the_wait_for_a_slot(harness):
    harness.slots = (("*", 1),)
    harness.start(flow(task("x"), task("y", timeout_ms=10_000)))
    report(harness, "a", "")
    harness.timers(10_000)
    assert [step.status for step in harness.engine.state.steps_of_run(1)] == ["running", "queued"]
