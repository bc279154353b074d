"""Runs that continue in a release whose flow and classes were edited. Each release is an app in this process."""

import dataclasses
import secrets
import sys

import pytest

import graft
from graft import signal, task
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

Cart = None
calls = []


@pytest.fixture
def new_release(shared_data, monkeypatch):
    """Return a function that makes another release, in which `Cart` has further fields."""

    def make(*fields):
        cart = dataclasses.make_dataclass("Cart", [("sku", str), *((name, str, "") for name in fields)])
        cart.__module__ = __name__
        monkeypatch.setattr(sys.modules[__name__], "Cart", cart)
        return graft.App("shop", data=shared_data, release=secrets.token_hex(4), drain=600)

    calls.clear()
    return make


@task
def reserve(cart, notes="", express=False):
    calls.append("reserve")
    return cart


@task(arguments_may_change=True)
def describe(prompt):
    calls.append(prompt)
    return prompt


@task(effect="once")
def charge(ctx, cart):
    calls.append((ctx.idempotency_key, dataclasses.asdict(cart)))
    if not hasattr(cart, "coupon"):
        raise ValueError("declined")


def test_ordinary_edits_do_not_strand_a_run(new_release, shared_data):
    notes = "x" * (2 << 20)
    old = new_release()

    @old.flow
    async def order(cart: Cart):
        await reserve(cart, notes)
        await describe("old prompt")
        graft.publish(is_waiting=True)
        await signal("go")

    with old:
        run = graft.start(order, {"cart": Cart("mug")})
        until_sync(lambda: run.state().get("is_waiting"))

    new = new_release("coupon")

    @new.flow
    async def order(cart: Cart):
        if graft.patched("screen"):
            await describe("screen")
        reserved = await reserve(dataclasses.replace(cart, coupon="none"), notes, express=True)
        text = await describe("new prompt")
        await signal("go")
        return cart.coupon, reserved.coupon, text, graft.patched("later"), graft.info().run_id

    with new:
        run = graft.get_run(run.id, data=shared_data)
        run.signal("go")
        assert list(run.result()) == ["", "", "old prompt", True, run.id]
    assert calls == ["reserve", "old prompt"]


def test_a_retry_keeps_the_key_of_a_call_that_has_gained_a_field(new_release, shared_data):
    async def pay():
        await charge(Cart("mug"))

    old = new_release()
    flow = old.flow(pay)
    with old, pytest.raises(graft.RunFailed):
        graft.run(flow, id="paying")

    new = new_release("coupon")
    new.flow(pay)
    with new:
        run = graft.get_run("paying", data=shared_data)
        run.retry()
        run.result()
    assert calls == [("paying:charge", {"sku": "mug"}), ("paying:charge", {"sku": "mug", "coupon": ""})]
