"""Lost responses, delayed checks, late results, and the notices of steps that may have taken effect."""

import pytest

from graft.engine.commands import DismissRun, RecordLateResult, ResolveStep
from graft.engine.notices import MAX_NOTICES
from graft.engine.records import NOTICED, OUT, decode_record, run_key, value_key
from graft.engine.replay_rules import STRICT_RULES
from graft.engine.retries import CHECK_DELAY_MS
from graft.engine.steps import FINISHING_MS
from graft.plan import Catch, ErrorRecord, ForEach, Retry
from tests.engine.test_releases import lose_worker, paying
from tests.engine.test_uncertainty import CHECK, once, resolve, status
from tests.engine.test_undo import back, finish, names, out
from tests.support.engines import EngineHarness, flow, task

READ_TIMEOUT = ErrorRecord("python.ReadTimeout", "timed out")
RETRY = Retry(attempts=2, on=("python",))
PAY = (1, 0, 0)


def lose_response(driven):
    driven.settle(out(driven, "pay"), "failed", READ_TIMEOUT, is_in_doubt=True)


def find_nothing(driven):
    driven.settle(out(driven, "check"), "skipped")


def stored_run(driven):
    driven.drain()
    return decode_record("runs", driven.stored["runs", run_key(1)])


def notices(driven):
    kinds = [notice.kind for notice in stored_run(driven).notices]
    assert (("keys", NOTICED[0] + run_key(1)) in driven.stored) == bool(kinds)
    return kinds


def result(driven):
    driven.drain()
    return driven.stored["values", value_key(*PAY, OUT)]


def test_a_check_finds_the_effect_of_a_lost_response(driven):
    driven.start(flow(once("pay", check=CHECK, retry=RETRY)))
    lose_response(driven)
    finish(driven, "check")
    assert (driven.ended, notices(driven)) == ({"r": "succeeded"}, [])


@pytest.mark.parametrize("delay", [None, 5000])
def test_a_negative_check_counts_after_the_delay_and_then_the_policy_gets_the_exception(driven, delay):
    driven.start(flow(once("pay", check=CHECK, retry=RETRY, check_delay_ms=delay)))
    for _ in range(2):
        lose_response(driven)
        find_nothing(driven)
        driven.restart()
        driven.timers((delay or CHECK_DELAY_MS) - 1000)
        assert names(driven) == []
        driven.timers(1000)
        find_nothing(driven)
        driven.timers(60_000)
    assert (stored_run(driven).error, notices(driven)) == (READ_TIMEOUT, [])


def test_the_delay_applies_after_a_crash_and_a_resolution_is_told_when_it_ends(driven):
    driven.start(flow(once("pay", check=CHECK, check_delay_ms=None)))
    driven.settle(out(driven, "pay"), "lost")
    find_nothing(driven)
    assert "checked again in" in resolve(driven, "pay", False)


def test_a_slow_check_that_started_early_does_not_count(driven):
    driven.start(flow(once("pay", check=CHECK, check_delay_ms=None)))
    lose_response(driven)
    driven.timers(2 * CHECK_DELAY_MS)
    find_nothing(driven)
    driven.timers(1)
    finish(driven, "check")
    assert driven.ended == {"r": "succeeded"}


def test_a_retry_does_not_shorten_the_delay(driven):
    driven.start(flow(once("pay", check=CHECK, check_delay_ms=None)))
    lose_response(driven)
    find_nothing(driven)
    driven.cancel()
    assert notices(driven) == ["possible_effect"]
    driven.retry()
    find_nothing(driven)
    assert (names(driven), notices(driven)) == ([], [])


@pytest.fixture
def older():
    """An engine with the rules under which a lost response fails a step that has no check."""
    made = EngineHarness()
    made.register(rules=STRICT_RULES - 1)
    return made


@pytest.mark.parametrize(("had_effect", "following"), [(True, "ship"), (False, "pay")])
def test_without_a_check_a_lost_response_starts_no_fallback(driven, had_effect, following):
    pay = once("pay", catch=(Catch(("*",), "fallback"),))
    driven.start(flow(pay, once("fallback"), task("ship", needs=("pay",))))
    lose_response(driven)
    assert (status(driven, "pay"), names(driven)) == ("uncertain", [])
    resolve(driven, "pay", had_effect)
    assert names(driven) == [following]


def test_nothing_repeats_or_undoes_a_step_that_has_failed_in_doubt(older):
    driven = older
    driven.start(flow(once("pay", retry=RETRY, undo=back())))
    lose_response(driven)
    assert (driven.ended, notices(driven)) == ({"r": "failed"}, ["possible_effect"])
    driven.restart()
    driven.retry()
    assert (status(driven, "pay"), names(driven), notices(driven)) == ("uncertain", [], [])
    resolve(driven, "pay", False)
    assert names(driven) == ["pay"]


def test_a_policy_that_would_park_the_step_makes_it_uncertain(driven):
    driven.start(flow(once("pay", retry=Retry(attempts=2, on=("python",), then="pause_on"))))
    lose_response(driven)
    assert driven.retry().refused
    assert status(driven, "pay") == "uncertain"


@pytest.mark.parametrize("had_effect", [True, False])
def test_a_retry_follows_the_resolution_of_a_finished_step(older, had_effect):
    driven = older
    driven.start(flow(once("pay"), task("ship", needs=("pay",))))
    lose_response(driven)
    driven.restart()
    assert not driven.apply(ResolveStep(*PAY, had_effect, b"7" if had_effect else None)).refused
    if not had_effect:
        driven.effects.forget((1,))
    assert notices(driven) == ["unused_result"] * had_effect
    driven.retry()
    assert notices(driven) == []
    assert names(driven) == (["ship"] if had_effect else ["pay"])
    assert not had_effect or result(driven) == b"7"


def test_a_dismissal_spares_newer_notices_and_permits_no_repeat(older):
    driven = older
    driven.start(flow(once("pay")))
    lose_response(driven)
    index = stored_run(driven).notices[0].log_index
    driven.apply(DismissRun(1, 1, "by ann", index - 1))
    assert notices(driven) == ["possible_effect"]
    driven.apply(DismissRun(1, 1, "by ann", index))
    assert notices(driven) == []
    driven.retry()
    assert status(driven, "pay") == "uncertain"


def test_an_undo_withdraws_the_notice(driven):
    driven.start(flow(once("pay", undo=back())))
    driven.cancel()
    driven.settle(out(driven, "pay"), "cancelled")
    assert notices(driven) == ["possible_effect"]
    finish(driven, "pay.undo")
    assert notices(driven) == []


def test_a_tolerated_timeout_is_reported_as_not_undone(driven):
    driven.start(flow(task("book", undo=back(), on_failure="continue")))
    driven.settle(out(driven, "book"), "timed_out")
    assert (driven.ended, notices(driven)) == ({"r": "succeeded"}, ["not_undone"])


def start_map(driven, count, **options):
    driven.start(flow(once("pay", for_each=ForEach(("const", None), **options))))
    driven.decide(driven.decides[0], "items", number=count, data=b"[%s]" % b",".join([b"0"] * count))


def test_the_notices_of_a_run_are_bounded(older):
    driven = older
    start_map(driven, MAX_NOTICES + 3, tolerate=1000, max_parallel=1)
    while driven.attempts:
        driven.settle(min(driven.attempts), "failed", READ_TIMEOUT, is_in_doubt=True)
    assert notices(driven) == ["possible_effect"] * MAX_NOTICES + ["more"]


@pytest.mark.parametrize("stop", [lambda driven: driven.timers(FINISHING_MS), lambda driven: driven.cancel()])
def test_a_failing_map_lets_its_running_items_finish_for_a_while(driven, stop):
    start_map(driven, 5, max_parallel=3)
    driven.settle(out(driven, "pay[0]"), "failed")
    driven.reload()
    finish(driven, "pay[1]")
    assert (names(driven), driven.cancels) == (["pay[2]"], [])
    stop(driven)
    assert [effect.key for effect in driven.cancels] == [out(driven, "pay[2]")]


def report(shop, attempt, app="shop"):
    shop.reload()
    shop.apply(RecordLateResult(app, attempt, b"7", **shop.stamp()))


def test_only_its_own_late_result_resolves_an_uncertain_step():
    shop, attempt = paying()
    lose_worker(shop)
    report(shop, attempt, app="other")
    report(shop, attempt._replace(token=99))
    assert status(shop, "pay") == "uncertain"
    report(shop, attempt)
    assert (stored_run(shop).status, result(shop)) == ("succeeded", b"7")


def test_a_late_result_overrules_a_running_check():
    shop, attempt = paying(check=CHECK, trust_check=True)
    lose_worker(shop)
    report(shop, attempt)
    find_nothing(shop)
    assert (stored_run(shop).status, result(shop)) == ("succeeded", b"7")


@pytest.mark.parametrize("is_retried_first", [False, True])
def test_a_late_result_outlasts_its_run(is_retried_first):
    shop, attempt = paying()
    lose_worker(shop)
    shop.cancel()
    if is_retried_first:
        shop.retry()
    report(shop, attempt)
    if not is_retried_first:
        assert "it took effect" in stored_run(shop).notices[0].text
        shop.retry()
    assert (stored_run(shop).status, result(shop), notices(shop)) == ("succeeded", b"7", [])
