"""Any failure of a `once` step may hide an effect, so its check runs before the step is repeated."""

import pytest

from graft.engine.retries import CHECK_DELAY_MS
from graft.plan import ErrorRecord, ForEach, Retry
from tests.engine.test_possible_effects import find_nothing, notices, stored_run
from tests.engine.test_uncertainty import CHECK, once, resolve, status
from tests.engine.test_undo import back, finish, names, out
from tests.support.engines import flow, task

CONFLICT = ErrorRecord("python.Conflict", "the request is in progress")
PARKING = Retry(attempts=1, on=("python.Conflict",), then="pause_on")


def fail(driven, error=CONFLICT, **more):
    driven.settle(out(driven, "pay"), "failed", error, **more)


def test_the_failure_is_ordinary_until_a_retry_whose_check_finds_the_effect(driven):
    driven.start(flow(once("pay", check=CHECK, undo=back())))
    fail(driven)
    assert (driven.ended, notices(driven)) == ({"r": "failed"}, [])
    driven.restart()
    driven.retry()
    finish(driven, "check")
    assert driven.ended == {"r": "succeeded"}


@pytest.mark.parametrize("retry", [None, PARKING])
@pytest.mark.parametrize("waited_ms", [10_000, CHECK_DELAY_MS + 1])
def test_the_delay_counts_from_the_failure(driven, retry, waited_ms):
    driven.start(flow(once("pay", check=CHECK, check_delay_ms=None, retry=retry)))
    fail(driven)
    driven.timers(waited_ms)
    driven.restart()
    driven.retry()
    find_nothing(driven)
    if waited_ms < CHECK_DELAY_MS:
        assert names(driven) == []
        driven.timers(CHECK_DELAY_MS - waited_ms + 1)
        find_nothing(driven)
    assert names(driven) == ["pay"]


@pytest.mark.parametrize(
    ("check", "error", "had_no_effect"),
    [(CHECK, CONFLICT, True), (CHECK, ErrorRecord("http.connect", "refused"), False), (None, CONFLICT, False)],
)
def test_a_retry_runs_the_step_at_once_if_there_is_nothing_to_check(driven, check, error, had_no_effect):
    driven.start(flow(once("pay", check=check)))
    fail(driven, error, had_no_effect=had_no_effect)
    driven.retry()
    assert names(driven) == ["pay"]


def test_a_policy_without_on_checks_before_each_retry_but_not_after_the_last_attempt(driven):
    driven.start(flow(once("pay", check=CHECK, retry=Retry(attempts=2))))
    fail(driven)
    find_nothing(driven)
    driven.timers(60_000)
    fail(driven)
    assert stored_run(driven).error == CONFLICT


def test_a_listed_error_is_retried_without_a_check(driven):
    driven.start(flow(once("pay", check=CHECK, retry=Retry(attempts=2, on=("python.Conflict",)))))
    fail(driven)
    driven.timers(60_000)
    assert names(driven) == ["pay"]


@pytest.mark.parametrize("retry", [Retry(attempts=2), PARKING])
def test_an_undo_is_checked_too(driven, retry):
    undo = once("refund", check=CHECK, retry=retry)
    driven.start(flow(task("pay", undo=undo), task("ship", needs=("pay",))))
    finish(driven, "pay")
    driven.settle(out(driven, "ship"), "failed")
    (refund,) = driven.attempts
    driven.settle(refund, "failed", CONFLICT)
    driven.retry()
    find_nothing(driven)
    driven.timers(60_000)
    assert list(driven.attempts) == [refund]


def test_an_interrupted_check_is_repeated_by_the_next_retry_and_a_user_can_overrule_it(driven):
    driven.start(flow(once("pay", check=CHECK)))
    fail(driven)
    driven.retry()
    driven.cancel()
    driven.settle(out(driven, "check"), "cancelled")
    driven.retry()
    driven.settle(out(driven, "check"), "failed")
    assert status(driven, "pay") == "uncertain"
    resolve(driven, "pay", False)
    assert names(driven) == ["pay"]


def test_a_check_that_an_upgrade_adds_runs_first(driven):
    driven.start(flow(once("pay")))
    fail(driven)
    driven.upgrade(flow(once("pay", check=CHECK)))
    assert names(driven) == ["check"]


def test_only_the_items_of_a_map_that_may_have_had_an_effect_are_checked(driven):
    driven.start(flow(once("pay", check=CHECK, for_each=ForEach(("const", None), tolerate=2))))
    driven.decide(driven.decides[0], "items", number=3, data=b"[0,1,2]")
    for key in sorted(driven.attempts):
        driven.settle(key, "failed", CONFLICT, had_no_effect=key[2] != 1)
    driven.retry()
    assert sorted(names(driven)) == ["check", "pay[0]", "pay[2]"]
