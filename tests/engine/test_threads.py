"""Retries and undos that wait for the thread of a stopped attempt."""

import pytest

from graft.engine.commands import AttemptId, RenewHolds, ShelveRuns
from graft.engine.records import attempt_marker
from graft.engine.threads import RENEWAL_MS
from graft.plan import Node, Retry
from graft.plan.actions import PythonAction
from graft.plan.apps import grace_slot, slot_kind
from tests.engine.test_releases import Shop, confirm, restart_member
from tests.support.engines import flow

GRACE_MS = 40_000
RETRY = {"retry": Retry(attempts=2, initial_ms=10, jitter=False)}
UNDO = {"undo": Node("undo", PythonAction("shop:cancel"))}
both = pytest.mark.parametrize("options", [RETRY, UNDO], ids=["retry", "undo"])


def booking(options):
    shop = Shop(flow(Node("book", PythonAction("shop:book"), **options)))
    shop.slots += ((grace_slot(slot_kind("shop", "A", is_function=False)), GRACE_MS),)
    shop.connect("A")
    shop.begin()
    (effect,) = shop.attempts.values()
    return shop, AttemptId(*effect.key, effect.token)


def time_out(shop, attempt):
    shop.settle(attempt[:3], "timed_out", thread=attempt_marker(*attempt))
    shop.timers(10)
    shop.reload()


def renew(shop):
    (key,) = [key for key, step in shop.state.steps.items() if step.awaits_thread]
    shop.apply(RenewHolds((key,), **shop.stamp()))


@both
def test_a_step_waits_until_the_thread_returns(options):
    shop, attempt = booking(options)
    time_out(shop, attempt)
    restart_member(shop)
    shop.apply(ShelveRuns((1,), **shop.stamp()))
    for _ in range(10):
        shop.timers(RENEWAL_MS)
        renew(shop)
    confirm(shop, attempt, "other")
    confirm(shop, attempt._replace(token=attempt.token + 1))
    assert not shop.attempts
    confirm(shop, attempt)
    assert len(shop.attempts) == 1


@both
def test_the_end_of_a_thread_may_overtake_its_outcome(options):
    shop, attempt = booking(options)
    confirm(shop, attempt)
    time_out(shop, attempt)
    assert len(shop.attempts) == 1


@both
def test_a_hold_that_is_not_renewed_expires_after_the_grace(options):
    shop, attempt = booking(options)
    time_out(shop, attempt)
    shop.timers(GRACE_MS)
    assert not shop.attempts
    shop.timers(RENEWAL_MS)
    assert len(shop.attempts) == 1


def test_an_override_does_not_reset_the_retry_budget():
    shop, attempt = booking(RETRY)
    time_out(shop, attempt)
    shop.retry()
    assert (shop.step("book").status, shop.step("book").attempt) == ("running", 2)


def test_cancelling_a_held_retry_holds_the_undo():
    shop, attempt = booking(RETRY | UNDO)
    time_out(shop, attempt)
    shop.cancel()
    assert not shop.attempts
    confirm(shop, attempt)
    assert len(shop.attempts) == 1
