"""`graft.step`, together with crashes, eviction, retries, undo, cancellation and sub-flows."""

import asyncio
import socket
from contextvars import ContextVar
from dataclasses import dataclass, field
from decimal import Decimal
from fractions import Fraction

import attrs
import msgspec
import pydantic
import pytest

import graft
from graft import Retry, flow, signal
from graft.engine.driver import activations
from graft.plan.python_types import FROZENDICT
from tests.async_flows.sites import ALSO_IN_CI, eviction, local, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, echo, revert
from tests.support.waiting import until

# ruff: noqa: F811

tenant = ContextVar("tenant")


@flow
async def closures(base: int):
    tenant.set("acme")
    offset = await echo(base)

    async def compute(ctx):
        probe.calls.append(ctx.step)
        await asyncio.sleep(0)
        socket.gethostbyname("127.0.0.1")  # the flow's guards do not apply
        return Decimal(offset), tenant.get()

    first = await graft.step("compute", compute)
    squares = await asyncio.gather(*(graft.step("square", lambda n=n: (n * n,), key=n) for n in range(4)))
    await signal("go")
    return first, squares, await graft.step("later", lambda: asyncio.sleep(0, offset))


@flow
async def calls_closures():
    return await closures(7)


@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_closure_runs_once_and_keeps_its_result(site, eviction, monkeypatch, is_nested):
    monkeypatch.setattr(activations, "MAX_BATCH", 3)
    await (site.start(calls_closures) if is_nested else site.start(closures, base=7))
    await site.reach("closures/go" if is_nested else "go")
    await site.crash()
    await site.runs.signal("r", "go")
    assert await site.result() == ((Decimal(7), "acme"), [(0,), (1,), (4,), (9,)], 7)
    assert len(probe.calls) == 2


@flow
async def interrupted(effect: str):
    secret = await echo("computed")

    async def work():
        probe.calls.append(secret)
        if len(probe.calls) == 2:
            await asyncio.Event().wait()
        return secret

    return await graft.step("work", work, effect=effect)


@pytest.mark.parametrize("effect", ["idempotent", "once"])
@ALSO_IN_CI
async def test_a_crash_rebuilds_the_closure_by_a_replay(site, steady_clock, effect):
    await site.start(interrupted, effect=effect)
    await until(lambda: len(probe.calls) == 2)
    await site.crash()
    if effect == "once":
        await site.reach("work", "uncertain")
        await site.runs.resolve("r", "work", "did_not")
    assert await site.result() == "computed"
    assert probe.calls == ["computed"] * 3


@flow
async def failing():
    def decline():
        probe.calls.append("attempt")
        if not probe.gates["fixed"].is_set():
            raise Declined("visa", codes=(1,))

    await graft.step("reserve", lambda: "seat").undo(revert)
    with graft.move_on_after(1):
        await graft.step("blocked", asyncio.Event().wait)
    try:
        await graft.step("charge", decline, retry=Retry(2, initial=1))
    except Declined as error:
        await echo(error.codes)
        raise


async def test_options_undo_cancellation_and_retry_apply(local, eviction):
    assert (await local.fail(failing)).type == "python.Declined"
    assert probe.calls == ["attempt", "attempt", (1,), "undo seat"]
    assert local.statuses()["blocked"] == "cancelled"
    probe.open("fixed")
    await local.runs.retry("r")
    assert await local.result() is None


@flow
async def keyed():
    await graft.step("ask", lambda: 1, key=probe.values["key"])
    await signal("go")


async def test_another_key_is_a_divergence(local):
    probe.values["key"] = "a"
    await local.start(keyed)
    await local.reach("go")
    probe.values["key"] = "b"
    await local.crash()
    await local.runs.signal("r", "go")
    assert 'now, it calls ask(key="b")' in (await local.reach("flow", reason="gave up")).error.title


@flow
async def greetings():
    names, attempts = probe.values["names"], 0

    def count():
        nonlocal attempts
        attempts += 1

    for _ in range(2):
        await graft.step("count", count)
    texts = await asyncio.gather(*(graft.step("greet", lambda name=name: f"hi {name}") for name in names))
    await signal("go")
    return dict(zip(names, texts, strict=True))


async def test_closures_without_a_key_keep_their_results_in_another_order(local):
    probe.values["names"] = ["ann", "bob"]
    await local.start(greetings)
    await local.reach("go")
    probe.values["names"] = ["bob", "ann"]
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == {"ann": "hi ann", "bob": "hi bob"}


@dataclass(frozen=True)
class Order:
    id: int
    tags: frozenset[str] = frozenset("abc")
    client: object = field(default_factory=object)
    loaded_at: int = field(default_factory=lambda: len(probe.calls), compare=False)

    def label(self):
        probe.calls.append(self.id)
        return self.id


@attrs.frozen
class AttrsOrder:
    id: int


class StructOrder(msgspec.Struct, frozen=True):
    id: int


class ModelOrder(pydantic.BaseModel, frozen=True):
    id: int


def closure_over(value, number):
    box = [number]
    return lambda: value and box[0]


CLOSURES = {
    "dataclass": lambda n: closure_over(Order(n, frozenset("xyz")), n),
    "attrs": lambda n: closure_over(AttrsOrder(n), n),
    "struct": lambda n: closure_over(StructOrder(n), n),
    "model": lambda n: closure_over(ModelOrder(id=n), n),
    "tuple": lambda n: closure_over((Fraction(n), object()), n),
    "method": lambda n: Order(n).label,
}
if FROZENDICT:
    CLOSURES["frozendict"] = lambda n: closure_over(FROZENDICT(id=n, rows=[]), n)


@flow
async def labels():
    steps = [(kind, number) for kind in CLOSURES for number in probe.values["numbers"]]
    results = await asyncio.gather(*(graft.step(kind, CLOSURES[kind](number)) for kind, number in steps))
    await signal("go")
    return [kind for (kind, number), result in zip(steps, results, strict=True) if result != number]


async def replay_labels(site, numbers):
    probe.values["numbers"] = [1, 2]
    await site.start(labels)
    await site.reach("go")
    probe.values["numbers"] = numbers
    await site.crash()
    await site.runs.signal("r", "go")
    return await site.result()


async def test_closures_over_frozen_records_keep_their_results_in_another_order(local):
    assert await replay_labels(local, [2, 1]) == []


@pytest.mark.skipif(FROZENDICT is None, reason="needs `frozendict`")
async def test_a_history_of_version_3_does_not_compare_frozendicts(local, monkeypatch):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 3)
    assert await replay_labels(local, [2, 1]) == ["frozendict"] * 2


async def test_an_older_history_does_not_compare_frozen_records(local, monkeypatch):
    monkeypatch.setattr("graft.engine.calls.HISTORY_VERSION", 2)
    assert await replay_labels(local, [3, 4]) == [kind for kind in CLOSURES for _ in range(2)]


@flow
async def misused(how: str):
    await (graft.step("x", print, cache="1h") if how == "cache" else graft.step("x", asyncio.sleep(0)))


@pytest.mark.parametrize(("how", "title"), [("cache", "cannot have `cache`"), ("call", "write `lambda: f(x)`")])
async def test_misuse_is_refused(local, how, title):
    assert title in (await local.fail(misused, how=how)).title
