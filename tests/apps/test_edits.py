"""Runs that continue in a release whose flow and classes were edited. Each release is an app in this process."""

import dataclasses
import re
import secrets
import sys
import threading
import types
from contextlib import contextmanager

import pytest

import graft
from graft import signal, task
from graft.cli import main
from graft.values.classes import unloaded_classes
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

Cart = None
Declined = None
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


@pytest.mark.release
def test_a_start_that_has_gained_a_field_is_not_repeated(new_release, shared_data):
    async def ship(cart: Cart):
        await signal("go")
        return await reserve(cart)

    async def order():
        run = await graft.astart("ship", {"cart": Cart("mug")})
        await graft.arun(pack, {"cart": Cart("box")})
        graft.publish(is_waiting=True)
        await signal("go")
        await run.signal("go")
        return (await run.result()).sku

    @graft.flow
    async def pack(cart):
        await describe(cart.sku)

    old = new_release()
    ship.__annotations__["cart"] = Cart
    old.flow(ship)
    flow = old.flow(order)
    with old:
        run = graft.start(flow)
        until_sync(lambda: run.state().get("is_waiting"))

    new = new_release("coupon")
    ship.__annotations__["cart"] = Cart
    new.flow(ship)
    new.flow(order)
    with new:
        run = graft.get_run(run.id, data=shared_data)
        run.signal("go")
        assert run.result() == "mug"
    assert calls == ["box", "reserve"]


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


@task
def decline():
    raise Declined


def move_classes(monkeypatch, *, has_aliases):
    """Put new definitions of `Declined` and `Cart` in another module, and return that."""
    module = types.ModuleType("shop_billing")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    module.Declined = type("Declined", (Exception,), {})
    module.Cart = dataclasses.make_dataclass("Cart", [("sku", str), ("coupon", str, "")])
    for cls in (module.Declined, module.Cart):
        cls.__module__ = module.__name__
        monkeypatch.setattr(sys.modules[__name__], cls.__name__, cls if has_aliases else None)
    return module


def output_of(capsys, data, *arguments):
    main([*arguments, "--data", str(data)])
    return " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize("is_delivered", [True, False])
def test_a_moved_exception_parks_a_run_until_it_has_an_alias(
    new_release, shared_data, monkeypatch, capsys, is_delivered
):
    monkeypatch.setenv("COLUMNS", "500")
    this_module = sys.modules[__name__]
    monkeypatch.setattr(this_module, "Declined", type("Declined", (Exception,), {"__module__": __name__}))
    classes = this_module

    async def bill():
        try:
            await decline()
        except classes.Declined:
            status = "declined"
        except Exception:
            status = "provider-error"
        await reserve(classes.Cart("mug"))
        graft.publish(is_waiting=True)
        await signal("go")
        return status

    old = new_release()
    flow = old.flow(bill)
    has_started = threading.Event()

    @old.around_step
    @contextmanager
    def pause_the_run(ctx):
        if not is_delivered:
            main(["pause", run_id, "--data", str(shared_data)])
        has_started.set()
        yield

    run_id = f"bill-{is_delivered}"
    with old:
        run = graft.start(flow, id=run_id)
        until_sync(lambda: run.state().get("is_waiting") if is_delivered else has_started.is_set())

    new = new_release()
    new.flow(bill)
    # A new process would not have the old class.
    unloaded_classes.add(Declined)
    classes = move_classes(monkeypatch, has_aliases=False)
    with new:
        if not is_delivered:
            output_of(capsys, shared_data, "resume", run_id)
        run = graft.get_run(run_id, data=shared_data)
        run.signal("go")
        until_sync(lambda: f"cannot restore a stored `{__name__}.Declined`" in output_of(capsys, shared_data, "inbox"))

    fix = new_release()
    fix.flow(bill)
    classes = move_classes(monkeypatch, has_aliases=True)
    with fix:
        assert graft.get_run(run_id, data=shared_data).result() == "declined"


def test_a_parked_run_shows_its_whole_cause_and_suggests_a_patch_first(new_release, shared_data, monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "1000")
    is_edited = False

    async def welcome():
        await (describe("x" * 80 + "end") if is_edited else reserve("y" * 80))
        graft.publish(is_waiting=True)
        await signal("go")

    old = new_release()
    flow = old.flow(welcome)
    with old:
        run = graft.start(flow)
        until_sync(lambda: run.state().get("is_waiting"))

    is_edited = True
    new = new_release()
    new.flow(welcome)
    with new:
        graft.get_run(run.id, data=shared_data).signal("go")
        until_sync(lambda: run.id in output_of(capsys, shared_data, "inbox"))
        assert re.search(r"it calls describe\(.*\) at \S+:\d+; ship a fix", output_of(capsys, shared_data, "inbox"))
        shown = output_of(capsys, shared_data, "show", f"{run.id}/flow")
        assert "graft.patched" in shown
        assert "clocks" not in shown.partition("graft.patched")[0]
        graft.get_run(run.id, data=shared_data).cancel()
