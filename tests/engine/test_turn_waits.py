"""A run that waits for its turn holds nothing, and its timeouts exclude that wait."""

import pytest

from graft.engine.commands import TURN_WAIT
from graft.plan import Concurrency, ErrorRecord
from graft.plan.error_types import AWAITS_TURN
from tests.support.engines import EngineHarness, flow, task

RETURNED = ErrorRecord(AWAITS_TURN, "waits for the flow's directory")
HOUR_MS = 3_600_000


def waiting_run(plan):
    driven = EngineHarness(slots=(("*", 1),))
    driven.register()
    driven.start(plan)
    driven.settle(driven.key("a"), "deferred", RETURNED)
    return driven


@pytest.mark.parametrize("policy", [Concurrency(), Concurrency(rate=(1, HOUR_MS))], ids=["limit", "rate"])
def test_a_waiting_run_leaves_its_slot_and_its_keys_to_the_others(policy):
    plan = flow(task("a", concurrency=policy), task("b", concurrency=policy))
    driven = waiting_run(plan)
    driven.reload()
    driven.start(plan, "other")
    for name in "ab":
        assert list(driven.attempts) == [driven.key(name, 2)]
        driven.settle(driven.key(name, 2))
    driven.timers(HOUR_MS)
    assert not driven.attempts

    driven.unpause(1, TURN_WAIT)
    assert [attempt.attempt for attempt in driven.attempts.values()] == [1]


@pytest.mark.parametrize("is_paused", [False, True])
def test_timeouts_exclude_the_wait(is_paused):
    driven = waiting_run(flow(task("a", total_timeout_ms=1000, queue_timeout_ms=1000), timeout_ms=1000))
    driven.timers(HOUR_MS)
    if is_paused:
        driven.pause()
        assert driven.unpause(1, TURN_WAIT).refused  # The turn does not end a user's pause.
    driven.unpause(1, -1 if is_paused else TURN_WAIT)
    driven.timers(999)
    assert driven.statuses() == {"a": "running"}
    driven.timers(1)
    assert driven.statuses() == {"a": "cancelling"}


def test_the_wait_ends_with_the_run_or_with_its_process():
    driven = waiting_run(flow(task("a")))
    driven.register()
    assert driven.statuses() == {"a": "running"}
    driven.settle(driven.key("a"), "deferred", RETURNED)
    driven.cancel()
    driven.retry()
    assert driven.statuses() == {"a": "running"}
