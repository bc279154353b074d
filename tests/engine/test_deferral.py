"""Deferred steps: retried with exponential backoff, without consuming attempts."""

from __future__ import annotations

from graft.plan import ErrorRecord, Retry
from tests.support.engines import EngineHarness, flow, task

NO = ErrorRecord("python.CannotStart", "no quota")
KEY = (1, 0, 0)


def test_deferred_step_backs_off_without_holding_a_slot() -> None:
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(flow(task("a", retry=Retry(2, jitter=False))))
    waits = []
    for _ in range(8):
        driven.settle(KEY, "deferred", NO)
        step = driven.engine.state.steps[KEY]
        assert (step.status, step.reason, step.attempt) == ("backing_off", "it cannot start yet: no quota", 0)
        assert not driven.engine.state.ledger.used("m")
        waits.append(step.due - driven.now)
        driven.reload()
        driven.timers(step.due - driven.now)
    assert waits == [1000, 2000, 4000, 8000, 16_000, 32_000, 60_000, 60_000]
    driven.settle(KEY, "failed")
    driven.timers(60_000)
    assert driven.attempts[KEY].attempt == 2
    driven.settle(KEY, "deferred", NO)
    assert driven.engine.state.steps[KEY].due - driven.now == 1000  # a real attempt resets the backoff


def test_deferred_once_step_is_not_uncertain() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a", effect="once")))
    driven.settle(KEY, "deferred", NO)
    assert driven.engine.state.steps[KEY].status == "backing_off"
    driven.timers(1000)
    driven.settle(KEY)
    assert driven.ended == {"r": "succeeded"}


def test_deferred_step_can_be_cancelled() -> None:
    driven = EngineHarness()
    driven.register()
    driven.start(flow(task("a")))
    driven.settle(KEY, "deferred", NO)
    driven.cancel()
    assert driven.ended == {"r": "cancelled"}
