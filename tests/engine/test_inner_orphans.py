"""The undo of a sub-flow waits for the lost `once` attempts inside it."""

import pytest
from attrs import evolve

from graft.engine.commands import AttemptId, ConfirmStopped
from graft.plan import Block, Node
from graft.plan.actions import PythonAction
from graft.statuses import LOST_MEMBER
from tests.engine.test_releases import Shop, claim, confirm, started, task
from tests.engine.test_undo import finish, names
from tests.support.plans import flow_node, group, plan_of


def checkout():
    """Return a plan whose sub-flow has an undo, and makes two payments in a group in its `finally`."""
    payments = tuple(evolve(task(name), effect="once") for name in ("pay", "tip"))
    return plan_of(
        flow_node("order", 1, undo=Node("undo", PythonAction("shop:refund"))),
        blocks=(Block("flow", "order", (task("pack"),), finals=(group("bill", 2),)), Block("group", "bill", payments)),
    )


def start_payments(shop):
    shop.decide(shop.decides[0], "params", data=b"{}")
    finish(shop, "pack")
    return [AttemptId(*key, attempt.token) for key, attempt in shop.attempts.items()]


def lose_payments():
    shop = started(checkout())
    attempts = start_payments(shop)
    assert all(claim(shop, attempt) for attempt in attempts)
    shop.end("pay", "lost", LOST_MEMBER)
    shop.end("tip", "lost", LOST_MEMBER)
    shop.timers(3_600_000)
    return shop, attempts


@pytest.mark.parametrize("order", [list, reversed])
def test_the_undo_waits_for_every_worker(order):
    shop, attempts = lose_payments()
    for attempt in order(attempts):
        assert names(shop) == []
        confirm(shop, attempt)
    assert len(shop.attempts) == 1


def test_an_operator_can_start_the_undo():
    shop, _ = lose_payments()
    assert shop.retry().refused is None
    assert len(shop.attempts) == 1


def test_the_undo_waits_for_a_member():
    shop = Shop()
    shop.start(checkout())
    start_payments(shop)
    lost = shop.incarnations["a"]
    shop.register("a", origin="1:other")
    shop.timers(3_600_000)
    shop.reload()
    assert names(shop) == []
    shop.apply(ConfirmStopped(lost, **shop.stamp()))
    assert len(shop.attempts) == 1
