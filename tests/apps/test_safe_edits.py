"""Params, fields and names that differ between releases. Each release has new modules in this process."""

import secrets
import sys
import threading
import types
from contextlib import contextmanager
from textwrap import dedent

import pytest
import trio

import graft
from graft.apps.replay_check import check_app_runs
from graft.cli import main
from graft.client import Client
from graft.errors import RunConflict
from graft.storage.owner_socket import short_path
from graft.values.classes import unload_module
from tests.support.waiting import until_sync

pytestmark = pytest.mark.slow

PRELUDE = """
import dataclasses, attrs, msgspec, pydantic, graft

async def wait():
    graft.publish(is_waiting=True)
    await graft.signal("go")
"""


class Shop:
    """The releases of an app. `NAME` in their code is unique, since flows of different apps cannot share a name."""

    def __init__(self, data, caplog):
        self.data = data
        self.name = f"shop{secrets.token_hex(4)}"
        self.effects = []
        self._caplog = caplog
        self._modules = []

    def load(self, flows, **others):
        """Replace the code with a new release, and return the module of its flows."""
        self.unload()
        self.app = graft.App(self.name, data=self.data, release=secrets.token_hex(4), drain=600)
        for name, source in (others | {"shop_flows": flows}).items():
            module = sys.modules[name] = types.ModuleType(name)
            self._modules.append(name)
            vars(module).update(app=self.app, effects=self.effects)
            exec(PRELUDE + dedent(source).replace("NAME", self.name), vars(module))
        self.flow = self.app.flows[self.name]
        return module

    def unload(self):
        while self._modules:
            unload_module(self._modules.pop())

    @contextmanager
    def working(self, flows, **others):
        module = self.load(flows, **others)
        with self.app:
            yield module

    def start(self, id, **params):
        return graft.start(self.flow, params, id=f"{self.name}-{id}")

    def start_waiting(self, id, **params):
        run = self.start(id, **params)
        until_sync(lambda: run.state().get("is_waiting"))

    def run(self, id):
        return graft.get_run(f"{self.name}-{id}", data=self.data)

    def finish(self, id):
        self.run(id).signal("go")
        return self.run(id).result(timeout=120)

    def command(self, *arguments):
        main([*arguments, "--data", str(self.data)])

    def wait_parked(self, id, text):
        parked = f"{self.name}-{id} is parked"
        until_sync(lambda: any(parked in line and text in line for line in self._caplog.messages))

    def problems(self):
        """Return what `graft check --live` reports about the loaded code, by run."""

        async def check():
            with short_path(self.data) as path:
                async with Client(f"unix:{path}") as client:
                    return await check_app_runs(self.app._worker_spec(None, is_guarded=False), client)

        return {check.run_id.partition("-")[2]: check.error.title for check in trio.run(check) if check.error}


@pytest.fixture
def shop(shared_data, caplog):
    shop = Shop(shared_data, caplog)
    yield shop
    shop.unload()


# Params


def flow_with(params, result="None"):
    return f"@app.flow\nasync def NAME({params}):\n    await wait()\n    return {result}\n"


@pytest.mark.parametrize("is_rollback", [False, True])
def test_older_code_ignores_a_new_param_only_at_its_default(shop, is_rollback):
    old = flow_with("user: str", "'deleted'")
    new = flow_with("user: str, dry_run: bool = False", "dry_run")
    with shop.working(old):
        pass
    shop.load(new)
    if is_rollback:
        with shop.app:
            pass
    shop.start("real", user="a", dry_run=False)
    shop.start("dry", user="a", dry_run=True)
    with shop.working(old):
        assert list(shop.problems()) == ["dry"]
        assert shop.finish("real") == "deleted"
        shop.wait_parked("dry", "`dry_run`")
    with shop.working(new):
        assert shop.finish("dry") is True


def test_a_new_required_param_parks_until_it_has_a_default(shop):
    with shop.working(flow_with("")):
        shop.start_waiting("r")
    with shop.working(flow_with("region: str")):
        shop.run("r").signal("go")
        shop.wait_parked("r", "`region`")
        assert "no value for the param `region`" in shop.problems()["r"]
    with shop.working(flow_with("region: str = 'eu'", "region")):
        assert shop.run("r").result(timeout=120) == "eu"


def test_a_renamed_param_parks_and_a_removed_one_does_not(shop):
    with shop.working(flow_with("amount: int | None = None")):
        shop.start_waiting("some", amount=500)
        shop.start_waiting("all")
    with shop.working(flow_with("cents: int | None = None")):
        assert list(shop.problems()) == ["some"]
        shop.run("some").signal("go")
        shop.wait_parked("some", "renamed to `cents`")
    with shop.working(flow_with("", "'removed'")):
        assert shop.problems() == {}
        assert shop.run("some").result(timeout=120) == "removed"


@pytest.mark.release
def test_a_rollback_does_not_drop_what_a_restart_has_passed(shop):
    with shop.working(flow_with("")):
        shop.start_waiting("r")
    restarting = """
        @app.flow
        async def NAME(count: int = 0):
            graft.publish(count=count)
            await wait()
            graft.restart(count=count + 1)
    """
    with shop.working(restarting):
        shop.run("r").signal("go")
        until_sync(lambda: shop.run("r").state().get("count"))
    shop.load(flow_with(""))
    assert "`count`" in shop.problems()["r"]


# Fields

HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass {}:",
    "pydantic": "class {}(pydantic.BaseModel):",
    "attrs": "@attrs.define\nclass {}:",
    "struct": "class {}(msgspec.Struct):",
}
KINDS = ["dataclass", "pydantic", *(pytest.param(kind, marks=pytest.mark.release) for kind in ("attrs", "struct"))]


def classes(kind, *, has_note):
    line = HEADS[kind].format("Line") + "\n    sku: str\n    count: int = 1\n" + "    note: str = ''\n" * has_note
    return line + HEADS[kind].format("Cart") + "\n    lines: list[Line]\n"


def cart_of(code, **fields):
    return code.Cart(lines=[code.Line(sku="mug", **fields)])


@pytest.mark.parametrize("kind", KINDS)
def test_older_code_ignores_a_new_field_of_a_param_only_at_its_default(shop, kind):
    old = classes(kind, has_note=False) + flow_with("cart: Cart", "cart.lines[0].sku")
    new = classes(kind, has_note=True) + flow_with("cart: Cart", "cart.lines[0].note")
    with shop.working(new) as code:
        shop.start_waiting("begun", cart=cart_of(code))
        shop.start_waiting("begun-set", cart=cart_of(code, note="gift"))
    for suffix, note in {"": "", "-set": "gift"}.items():
        shop.start(f"instance{suffix}", cart=cart_of(code, note=note))
        shop.start(f"dict{suffix}", cart={"lines": [{"sku": "mug", "note": note}]})
    with shop.working(old):
        assert sorted(shop.problems()) == ["begun-set", "dict-set", "instance-set"]
        assert [shop.finish(id) for id in ("begun", "dict", "instance")] == ["mug"] * 3
        shop.wait_parked("dict-set", "`note`")
        shop.wait_parked("instance-set", "`note`")
    with shop.working(new):
        assert [shop.finish(f"{id}-set") for id in ("begun", "dict", "instance")] == ["gift"] * 3


@pytest.mark.release
def test_a_def_flow_waits_for_a_release_that_has_a_field_of_its_param(shop):
    flow = """
@graft.task
def pack(line: Line) -> str:
    return getattr(line, "note", "none")

@graft.task
def count(cart: Cart) -> int:
    return len(cart.lines)

@app.flow
def NAME(cart: Cart, more: list[Line] = [Line("box")]):
    return {"notes": pack.map(cart.lines), "more": pack.map(more), "count": count(cart)}
"""
    code = shop.load(classes("dataclass", has_note=True) + flow)
    shop.start("plain", cart=cart_of(code))
    shop.start("set", cart=cart_of(code, note="gift"))
    with shop.working(classes("dataclass", has_note=False) + flow):
        assert shop.run("plain").result(timeout=120) == {"notes": ["none"], "more": ["none"], "count": 1}
        shop.wait_parked("set", "`note`")


@pytest.mark.parametrize("kind", KINDS)
def test_a_start_can_be_repeated_across_an_added_field(shop, kind):
    flow = flow_with("cart: Cart, extra: Line = Line(sku='box')")
    old = classes(kind, has_note=False) + flow
    with shop.working(old) as code:
        shop.start("old", cart=cart_of(code))
        entity = graft.signal_with_start(shop.flow, "add", params={"cart": cart_of(code)}, alias=shop.name)

    code = shop.load(classes(kind, has_note=True) + flow)
    shop.start("old", cart=cart_of(code))
    assert graft.signal_with_start(shop.flow, "add", params={"cart": cart_of(code)}, alias=shop.name).id == entity.id
    shop.start("new", cart=cart_of(code))
    shop.start("set", cart=cart_of(code, note="gift"))
    for id, fields in [("old", {"note": "gift"}), ("old", {"count": 2}), ("set", {})]:
        with pytest.raises(RunConflict):
            shop.start(id, cart=cart_of(code, **fields))

    code = shop.load(old)
    shop.start("new", cart=cart_of(code))
    with pytest.raises(RunConflict):
        shop.start("set", cart=cart_of(code))


EVERY_USE = """
def make(is_set):
    fields = {"note": "gift"} if is_set and "note" in Line.__annotations__ else {}
    return Cart(lines=[Line(sku="mug", **fields)])

@graft.task
def look_up(is_set):
    return make(is_set)

@graft.task
def save(cart):
    effects.append(cart.lines[0].sku)

@app.flow
async def NAME_board(cart: Cart):
    async for request in graft.requests("update", Cart):
        await request.reply()

@graft.flow
async def inner(cart: Cart):
    await wait()

@app.flow
async def NAME(sets: str = ""):
    found = await look_up(sets == "result")
    await save(found).undo(save, make(sets == "argument"))
    board = await graft.astart(NAME_board, {"cart": make(False)}, id="NAME-board")
    await board.request("update", make(False))
    await board.signal("update", make(sets == "signal"))
    await inner(make(False))
    await graft.astart(NAME_board, {"cart": found}, id="NAME-board")
    await save(found)
    raise ValueError("undo")
"""


@pytest.mark.parametrize("kind", KINDS)
def test_an_added_field_is_safe_in_a_release_and_in_its_rollback(shop, kind):
    old = classes(kind, has_note=False) + EVERY_USE
    with shop.working(old):
        shop.start_waiting("old")
    with shop.working(classes(kind, has_note=True) + EVERY_USE):
        assert shop.problems() == {}
        for sets in ("nothing", "result", "argument", "signal"):
            shop.start_waiting(sets, sets=sets)
    shop.effects.clear()
    with shop.working(old):
        problems = shop.problems()
        assert sorted(problems) == ["argument", "result", "signal"]
        assert all("note`" in problem for problem in problems.values())
        with pytest.raises(graft.RunFailed, match="undo"):
            shop.finish("nothing")
    assert shop.effects == ["mug", "mug"]


RECEIVING = """
@app.flow
async def NAME(is_request: bool = False):
    if not is_request:
        return getattr((await graft.signal("add", returns=Cart)).lines[0], "note", "unknown")
    async for request in graft.requests("add", Cart):
        await request.reply()
        return getattr(request.data.lines[0], "note", "unknown")

@app.flow
async def NAME_sender():
    run = await graft.aget_run("NAME-peer")
    await run.signal("add", Cart(lines=[Line(sku="mug", note="gift")]))
"""


@pytest.mark.parametrize("kind", KINDS)
def test_older_code_ignores_a_new_field_of_a_message_only_at_its_default(shop, kind):
    new = classes(kind, has_note=True) + RECEIVING
    with shop.working(new) as code:
        shop.command("pause", shop.start("peer").id)
        graft.run(shop.app.flows[f"{shop.name}_sender"])
    shop.command("resume", shop.run("peer").id)
    gift = cart_of(code, note="gift")
    shop.start("default").signal("add", cart_of(code))
    shop.start("webhook").signal("add", {"lines": [{"sku": "mug", "other": 1}]})
    shop.start("signal").signal("add", gift)
    graft.signal_with_start(shop.flow, "add", gift, id=f"{shop.name}-first")
    with pytest.raises(TimeoutError):
        shop.start("request", is_request=True).request("add", gift, timeout=0.01)

    waiting = ["first", "peer", "request", "signal"]
    with shop.working(classes(kind, has_note=False) + RECEIVING):
        assert [shop.run(id).result(timeout=120) for id in ("default", "webhook")] == ["unknown"] * 2
        for id in waiting:
            shop.wait_parked(id, "`note`")
        assert sorted(shop.problems()) == waiting
    with shop.working(new):
        assert [shop.run(id).result(timeout=120) for id in waiting] == ["gift"] * 4


# Tasks

TASKS = """
def unsend(to):
    effects.append(f"{__name__} unsend {to}")

def was_sent(to):
    return None

@graft.task(effect="once", check=was_sent)
def send(to):
    effects.append(f"{__name__} send {to}")
"""
MAILING = """
from MODULE import *

@app.flow
async def NAME():
    await send(1).undo(unsend, 1)
    await send.map([2, 3], concurrency={"limit": 1, "key": "NAME"})
    raise ValueError("undo")
"""


def queue_a_call(shop, **modules):
    """Leave a paused run that has sent 1 and 2, and whose call for 3 is queued."""
    shop.load(MAILING.replace("MODULE", "shop_tasks"), shop_tasks=TASKS, **modules)

    has_begun = threading.Event()
    is_paused = threading.Event()

    @shop.app.around_step
    @contextmanager
    def hold_the_second_call(ctx):
        if shop.effects:
            has_begun.set()
            until_sync(is_paused.is_set)
        yield

    with shop.app:
        shop.start("r")
        until_sync(has_begun.is_set)
        shop.command("pause", f"{shop.name}-r")
        is_paused.set()
        until_sync(lambda: len(shop.effects) == 2)
    shop.effects.clear()


RENAMED = TASKS.replace("def send", "def deliver")
DECLARED = RENAMED.replace("task(", "task(name='send', ")


@pytest.mark.parametrize(
    ("module", "tasks", "name"),
    [
        ("shop_mail", TASKS, "send"),
        ("shop_tasks", RENAMED + "send = deliver", "deliver"),
        ("shop_mail", DECLARED, "deliver"),
    ],
    ids=["moved", "alias", "declared name"],
)
def test_queued_steps_undos_and_checks_follow_their_task(shop, module, tasks, name):
    queue_a_call(shop)
    flow = MAILING.replace("MODULE", module).replace("await send", f"await {name}")
    with shop.working(flow, **{module: tasks}):
        assert shop.problems() == {}
        shop.command("resume", f"{shop.name}-r")
        with pytest.raises(graft.RunFailed, match="undo"):
            shop.run("r").result(timeout=120)
    assert shop.effects == [f"{module} send 3", f"{module} unsend 1"]


def test_a_removed_task_is_not_taken_for_an_existing_one_of_the_same_name(shop):
    queue_a_call(shop, shop_sms=TASKS)
    shop.load(MAILING.replace("MODULE", "shop_sms"), shop_sms=TASKS)
    assert "cannot import `shop_tasks`" in shop.problems()["r"]
    shop.load(MAILING.replace("MODULE", "shop_mail"), shop_sms=TASKS, shop_mail=TASKS)
    assert shop.problems() == {}


PAYING = """
@graft.task(effect="once")
def pay(ctx, order):
    effects.append(ctx.idempotency_key.partition(":")[2])
    if len(effects) == 1:
        raise ValueError("declined")

@app.flow
async def NAME():
    try:
        await pay("fails")
    except ValueError as error:
        failure = error
    else:
        failure = None
    await pay("works")
    if failure:
        raise failure
    await wait()
"""


@pytest.mark.release
def test_a_retry_keeps_the_results_and_the_keys_of_a_renamed_task(shop):
    with shop.working(PAYING), pytest.raises(graft.RunFailed):
        shop.start("r").result(timeout=120)
    with shop.working(PAYING.replace("pay(", "charge(") + "pay = charge"):
        shop.run("r").retry()
        until_sync(lambda: shop.run("r").state().get("is_waiting"))
        assert shop.problems() == {}
        shop.finish("r")
    assert shop.effects == ["pay", "pay-2", "pay"]
