"""Generated programs give the same outcome as an async flow, under crashes and evictions, as they do on plain Trio.

A race or a timeout has several possible outcomes, so the generator leaves no doubt about who wins: steps that are
meant to be cancelled block forever, and the others finish long before any deadline. What remains free is the order
among branches. So each branch has a log of its own, which is what the program returns.

The reference is Trio itself. It differs in one documented way: its `finally` needs a shield to run steps.
"""

import asyncio
import random
from collections import Counter
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
import trio
import trio.testing

import graft
from graft import flow, task
from graft.api.inspection import RetryQuery
from graft.engine.driver.continuations import OFFER_MS, Offers
from graft.service.local import LocalService
from graft.values import Decoder
from graft.worker import continuations
from graft.worker.kinds import async_flows
from tests.async_flows.sites import open_site, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError
from tests.async_flows.test_predictions import count_predictions, delay_predictions
from tests.support.waiting import pause, until

# ruff: noqa: F811, ASYNC102, ASYNC120

DEADLINE_SECONDS = 1


class Generator:
    """A program is a list of statements. `depth` limits its nesting."""

    def __init__(self, seed):
        self.rng, self.numbers = random.Random(seed), iter(range(1, 10**6))

    def block(self, depth, may_fail=True):
        return [self.statement(depth, may_fail) for _ in range(self.rng.randint(1, 2))]

    def statement(self, depth, may_fail):
        kinds = ["step"] + ["fail", "raise"] * (may_fail and self.rng.random() < 0.4)
        kinds += ["if", "loop", "try", "finally", "nursery", "timeout", "race", "sibling_fails", "flow"] * depth
        kinds += ["shield", "shield", "closures"] * depth
        kind, inner = self.rng.choice(kinds), depth - 1
        match kind:
            case "step" | "fail" | "raise" | "closures":
                return [kind, next(self.numbers)]
            case "if":
                return [kind, next(self.numbers), self.block(inner, may_fail), self.block(inner, may_fail)]
            case "loop":
                return [kind, self.rng.randint(0, 2), self.block(inner, may_fail)]
            case "try":
                return [kind, self.block(inner), self.block(inner, may_fail)]
            case "finally":
                return [kind, self.block(inner, may_fail), self.block(inner, may_fail)]
            case "flow":
                return [kind, self.block(inner, may_fail)]
            case "shield":
                return [kind, self.rng.choice(["timeout", "group", "cancel", "anyio"]), self.block(inner, False)]
            case "nursery":
                return [kind, [self.block(inner, False) for _ in range(self.rng.randint(1, 3))]]
        return [kind, self.block(inner, False), self.block(0, False), self.rng.random() < 0.5]


async def interpret(block, api, log):
    for kind, *parts in block:
        match kind, parts:
            case (("step" | "fail"), [number]):
                log.append(await api.step(number, len(log), kind == "fail"))
            case "raise", [number]:
                raise ShopError(number)
            case "if", [number, then, otherwise]:
                await interpret(then if sum(await api.step(number, len(log), False)) % 2 else otherwise, api, log)
            case "loop", [count, body]:
                for _ in range(count):
                    await interpret(body, api, log)
            case "try", [body, handler]:
                try:
                    await interpret(body, api, log)
                except ShopError as error:
                    log.append(error.args)
                    await interpret(handler, api, log)
            case "finally", [body, cleanup]:
                try:
                    await interpret(body, api, log)
                finally:
                    await interpret(cleanup, api, log)
            case "flow", [body]:
                log.append(await api.sub_flow(body))
            case "shield", [canceller, body]:
                await api.cancel_at_once(canceller, partial(run_shielded, body, api, log))
            case "closures", [number]:
                log.append(await api.closures([Order(number + offset) for offset in range(3)]))
            case "nursery", [branches]:
                log.append(logs := [[] for _ in branches])
                async with api.open_nursery() as nursery:
                    for body, own in zip(branches, logs, strict=True):
                        nursery.start_soon(interpret, body, api, own)
            case _:
                await interrupt(kind, *parts, api, log)


async def run_shielded(body, api, log):
    with api.CancelScope(shield=True):
        await interpret(body, api, log)
    await api.block()


@dataclass(frozen=True)
class Order:
    id: int


async def interrupt(kind, body, cleanup, is_strict, api, log):
    """Run `body`, and then cancel a branch that blocks and has a cleanup."""
    log.append(own := [])

    async def blocked():
        try:
            await api.block()
        finally:
            with api.cleanup_scope():
                await interpret(cleanup, api, own)

    if kind == "timeout":
        await interpret(body, api, log)
        try:
            with (api.fail_after if is_strict else api.move_on_after)(DEADLINE_SECONDS) as scope:
                await blocked()
            log.append(scope.cancelled_caught)
        except api.timeout_error:
            log.append("timeout")
        return
    try:
        async with api.open_nursery() as nursery:
            nursery.start_soon(blocked)
            await interpret(body, api, log)
            if kind == "race":
                nursery.cancel_scope.cancel()
            else:
                nursery.start_soon(api.step, 0, len(log), True)
    except* ShopError as group:
        log.append([error.args for error in group.exceptions])


def compute(number, position, fails):
    if fails:
        raise ShopError(number, position)
    return number, position


async def outcome(program, api):
    log = []
    try:
        await interpret(program, api, log)
    except ShopError as error:
        return log, error.args
    return log, None


# The two implementations


@task
async def step(ctx, number, position, fails):
    probe.calls.append((ctx.step, probe.values["is_recorded"](ctx.step)))
    await trio.sleep(probe.values["rng"].random() / 100)
    return compute(number, position, fails)


@task
async def block():
    await trio.sleep_forever()


@flow
async def sub_flow(program):
    await interpret(program, DURABLE, log := [])
    return log


@flow
async def main(program):
    return await outcome(program, DURABLE)


async def cancel_at_once(canceller, function):
    """Cancel a function with a tool of asyncio or anyio, as soon as it has started."""

    async def fail():
        raise ZeroDivisionError

    match canceller:
        case "timeout":
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await function()
        case "group":
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
                    await function()
            except* ZeroDivisionError:
                pass
        case "cancel":
            child = asyncio.create_task(function())
            await asyncio.sleep(0)
            child.cancel()
            await asyncio.wait([child])
        case "anyio":
            with anyio.move_on_after(0):
                await function()


async def closures(orders):
    """Run an inline step for each order. Like the order of a set, theirs differs in each replay."""
    shuffled = probe.values["rng"].sample(orders, len(orders))
    ids = await asyncio.gather(*(graft.step("id", lambda order=order: order.id) for order in shuffled))
    return sorted(zip((order.id for order in shuffled), ids, strict=True))


DURABLE = SimpleNamespace(
    cancel_at_once=cancel_at_once,
    closures=closures,
    CancelScope=graft.CancelScope,
    step=step,
    block=block,
    sub_flow=sub_flow,
    cleanup_scope=nullcontext,
    timeout_error=TimeoutError,
    **{name: getattr(graft, name) for name in ("open_nursery", "move_on_after", "fail_after")},
)


async def plain_step(*arguments):
    await trio.lowlevel.checkpoint()
    return compute(*arguments)


async def plain_sub_flow(program):
    await interpret(program, PLAIN, log := [])
    return log


async def plain_cancel_at_once(canceller, function):
    with trio.move_on_after(0):
        await function()


async def plain_closures(orders):
    return [(order.id, order.id) for order in orders]


PLAIN = SimpleNamespace(
    cancel_at_once=plain_cancel_at_once,
    closures=plain_closures,
    CancelScope=trio.CancelScope,
    step=plain_step,
    block=trio.sleep_forever,
    sub_flow=plain_sub_flow,
    cleanup_scope=lambda: trio.CancelScope(shield=True),
    timeout_error=trio.TooSlowError,
    **{name: getattr(trio, name) for name in ("open_nursery", "move_on_after", "fail_after")},
)


def on_trio(program):
    return trio.run(outcome, program, PLAIN, clock=trio.testing.MockClock(autojump_threshold=0))


def cases(count, ids, *marks, start=0):
    return [pytest.param(seed, ids, marks=marks) for seed in range(start, start + count)]


@pytest.mark.parametrize(
    ("seed", "ids"),
    [
        *cases(12, "a"),
        *cases(4, "abc", pytest.mark.slow, start=12),
        *cases(300, "a", pytest.mark.release, start=100),
        *cases(40, "abc", pytest.mark.release, start=400),
    ],
)
async def test_a_program_has_the_outcome_of_plain_python(seed, ids, tmp_path, monkeypatch, steady_clock):
    program, rng = Generator(seed).block(3), random.Random(seed)
    expected = await trio.to_thread.run_sync(on_trio, program)
    monkeypatch.setattr(async_flows, "MAX_CACHED", rng.choice([0, 1, 500]))
    monkeypatch.setattr("graft.engine.driver.activations.MAX_BATCH", rng.choice([2, 1000]))
    monkeypatch.setattr("graft.async_flows.reports.MAX_BATCH", rng.choice([1, 1000]))
    async with open_site(tmp_path, ids, monkeypatch, steady_clock) as site:
        probe.values["rng"] = rng
        probe.values["is_recorded"] = lambda path: site.statuses().get(path) in ("succeeded", "failed")
        await site.start(main, program=program)
        view = await site.result_despite_crashes(lambda: rng.randint(1, 25))
    assert view.status == "succeeded", view.error
    assert Decoder().decode(view.outputs["result"]) == expected
    assert not Counter(path for path, was_recorded in probe.calls if was_recorded)


# Mispredictions


@flow
async def disturbed(program, signals):
    """Run a program among timers and signals, each of which can overtake a predicted event."""
    received = []

    async def tick():
        while True:
            await graft.sleep(0.3)

    async def listen():
        while len(received) < signals:
            received.append(await graft.signal("noise"))

    async with graft.open_nursery() as ticking:
        ticking.start_soon(tick)
        async with graft.open_nursery() as listening:
            listening.start_soon(listen)
            result = await outcome(program, DURABLE)
        ticking.cancel_scope.cancel()
    return result, received


@pytest.mark.parametrize(
    ("seed", "ids"),
    [
        *cases(3, "a"),
        *cases(1, "abc", pytest.mark.slow, start=3),
        *cases(150, "a", pytest.mark.release, start=100),
        *cases(30, "abc", pytest.mark.release, start=400),
    ],
)
async def test_mispredictions_do_not_change_the_outcome(seed, ids, tmp_path, monkeypatch, steady_clock):
    rng = random.Random(seed)
    program = [["loop", 12, [["step", 0]]], *Generator(seed).block(3)]
    expected = await trio.to_thread.run_sync(on_trio, program)
    # Predict although other calls are live, and report each prediction late, some after their hold has ended.
    monkeypatch.setattr(Offers, "_undisturbed_ms", lambda *_: OFFER_MS)
    monkeypatch.setattr(continuations, "HOLD_SECONDS", 0.08)
    counts = count_predictions(monkeypatch)
    async with open_site(tmp_path, ids, monkeypatch, steady_clock) as site, trio.open_nursery() as nursery:
        delay_predictions(monkeypatch, nursery, lambda: pause(rng.choice([0, 0.05, 0.1])))
        probe.values["rng"] = rng
        probe.values["is_recorded"] = lambda path: site.statuses().get(path) in ("succeeded", "failed")
        await site.start(disturbed, program=program, signals=12)

        async def send(number):
            with trio.move_on_after(1), suppress(IndexError):  # No member may be running.
                await site.runs.signal("r", "noise", number, id=str(number))
                return True

        async def disturb():
            for number in range(12):
                await trio.sleep(rng.random() / 5)
                await until(partial(send, number), 120)

        nursery.start_soon(disturb)
        view = await site.result_despite_crashes(lambda: rng.randint(25, 60))
        nursery.cancel_scope.cancel()
    assert view.status == "succeeded", view.error
    assert Decoder().decode(view.outputs["result"]) == (expected, list(range(12)))
    assert not Counter(path for path, was_recorded in probe.calls if was_recorded)
    assert counts["wrong"]


# Retries


@task
async def recovers(ctx, number, position, fails):
    probe.calls.append(ctx.step)
    await trio.sleep(probe.values["rng"].random() / 100)
    return compute(number, position, fails and not (number < 0 and probe.gates["fixed"].is_set()))


@flow
async def collects(program):
    """Run every statement, and raise the first error at the end. Sub-flows are inlined."""
    api = SimpleNamespace(**vars(DURABLE) | {"step": recovers})
    api.sub_flow = partial(inlined, api)
    outcomes = []
    errors = []
    for statement in program:
        try:
            outcomes.append(await inlined(api, [statement]))
        except ShopError as error:
            errors.append(error)
    if errors:
        raise errors[0]
    return outcomes


async def inlined(api, program):
    await interpret(program, api, log := [])
    return log


@pytest.mark.parametrize(("seed", "ids"), [*cases(1, "a", start=1), *cases(40, "a", pytest.mark.release, start=100)])
async def test_a_retry_repeats_no_step_that_it_has_promised_to_keep(seed, ids, tmp_path, monkeypatch, steady_clock):
    generator = Generator(seed)
    program = [["fail", -1], *(generator.statement(2, may_fail=False) for _ in range(3))]
    rng = random.Random(seed)
    monkeypatch.setattr(async_flows, "MAX_CACHED", rng.choice([0, 500]))
    async with open_site(tmp_path, ids, monkeypatch, steady_clock) as site:
        probe.values["rng"] = rng
        await site.fail(collects, program=program)
        effect = await LocalService(site.runs).inspect(RetryQuery("r"))
        probe.calls.clear()
        probe.open("fixed")
        await site.runs.retry("r", force=True)
        view = await site.result_despite_crashes(lambda: rng.randint(3, 25))
        assert view.status == "succeeded", view.error
        assert not set(probe.calls) & set(effect.kept_later)
        assert await site.result() == await site.run(collects, "fresh", program=program)
