"""The arguments of calls, and the parts of asyncio and Python that the flow's event loop treats specially."""

import asyncio
import contextlib
import dataclasses
import functools
import random

import anyio
import pytest

import graft
from graft import flow, signal, task
from graft.engine.driver import activations
from graft.errors import UsageError
from graft.worker.kinds import async_flows
from tests.async_flows.sites import eviction, local, open_site, probe, site, steady_clock  # noqa: F401
from tests.async_flows.tasks import Declined, ShopError, decline, echo, gated
from tests.support.waiting import until

# ruff: noqa: F811, ASYNC102, ASYNC119, ASYNC120

# Arguments


@task
def variadic(*parts, timeout=0, **fields):
    return parts, timeout, fields


@task
def positional(first, /, second=2, *, ctx):
    return first, second, ctx.step


def wrapped(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("injected", *args, **kwargs)

    return wrapper


@task
@wrapped
def decorated(connection, query):
    return connection, query


@flow
async def signatures():
    return [
        await variadic(1, (2,), timeout=3, timeout_=60, colour={4}, name="Ada", priority=3, from_="x"),
        await positional((1,), name="named"),
        await decorated("select"),
    ]


async def test_any_signature_gets_what_plain_python_would_pass(local):
    assert await local.run(signatures) == [
        ((1, (2,)), 3, {"colour": {4}, "name": "Ada", "priority": 3, "from_": "x"}),
        ((1,), 2, "named"),
        ("injected", "select"),
    ]


def find(gate, ctx):
    return f"found {gate}"


def needs_more(gate, other): ...


@flow
async def attached(case: str):
    if case == "once":
        await variadic(effect="once")
    if case == "undo":
        await echo(1).undo(needs_more)
    return await gated("charge", effect="once", timeout=1, check=find if case == "found" else needs_more)


async def test_a_check_gets_the_arguments_that_it_names(local):
    assert await local.run(attached, case="found") == "found charge"


@pytest.mark.parametrize(
    ("case", "title"), [("check", "argument `other`"), ("undo", "argument `other`"), ("once", "`**` parameter")]
)
async def test_a_call_that_would_fail_only_during_recovery_does_not_start(local, case, title):
    assert title in (await local.fail(attached, case=case)).title
    assert probe.calls == []


@flow
async def wrong_call():
    try:
        await echo(1, 2)
    except TypeError as error:
        return str(error)


async def test_a_wrong_call_raises_like_the_function(local):
    assert await local.run(wrong_call) == "echo(): too many positional arguments"


@task
def reply(messages):
    return random.Random(len(messages)).randbytes(250).hex()


@flow
async def conversation(turns: int):
    messages = []
    for _ in range(turns):
        messages.append({"text": await reply(messages)})
    await signal("go")
    return [message["text"] for message in messages]


@pytest.mark.release
async def test_a_growing_argument_is_not_stored_again_at_every_call(local):
    await local.start(conversation, turns=100)
    await local.reach("go")
    stored = sum(len(value) for _, value in local.node.store.scan("values"))
    await local.crash()
    await local.runs.signal("r", "go")
    assert await local.result() == [reply.function([None] * number) for number in range(100)]
    assert stored < 4 * 100 * 500  # all the arguments together take 50 times the conversation


@flow
async def large():
    data = {"blob": b"\xff" * (3 << 20), "small": (1,)}
    return [await echo(data) == data for _ in range(2)], len(await echo("x" * (2 << 20)))


async def test_large_values_pass_in_both_directions(site, eviction):
    assert await site.run(large) == ([True, True], 2 << 20)


class Opaque:
    def __init__(self, number):
        self.number = number


@task(pickle=True)
def successor(value=None):
    return Opaque(value.number + 1 if value else 0)


@flow
async def pickling():
    return (await successor(await successor())).number


async def test_a_task_may_exchange_pickles_with_its_flow(local, eviction):
    assert await local.run(pickling) == 1


@dataclasses.dataclass
class Payment:
    cents: int


@flow
async def typed_signal():
    return await signal("paid", returns=Payment)


async def test_a_signal_is_checked_against_the_step_that_waits_for_it(site):
    await site.start(typed_signal)
    await site.reach("paid")
    with pytest.raises(UsageError, match="`cents`: expected int"):
        await site.runs.signal("r", "paid", {"cents": "x"})
    await site.runs.signal("r", "paid", {"cents": 5})
    assert await site.result() == Payment(5)


@flow
async def inbox(style: str):
    received = []

    async def receive(name, stop=None):
        while True:
            received.append((name, await signal(name)))
            if stop is not None:
                return stop()
            if len(received) == 8:
                nursery.cancel_scope.cancel()

    await gated("start")
    while len(received) < 8:
        async with graft.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(receive, name, nursery.cancel_scope.cancel if style == "race" else None)
    return received


@pytest.mark.parametrize("style", ["race", "listeners"])
@pytest.mark.parametrize("early", [0, 5, 8])
async def test_signals_with_different_names_keep_their_order(site, style, early):
    sent = [(name, number) for number, name in enumerate("cbbacaab")]
    await site.start(inbox, style=style)
    for name, number in sent:
        if number == early:
            probe.open("start")
        await site.runs.signal("r", name, number)
    probe.open("start")
    assert await site.result() == sent


# asyncio


@flow
async def primitives():
    queue, lock, limit, log = asyncio.Queue(1), asyncio.Lock(), asyncio.Semaphore(2), []

    async def produce(number):
        async with limit:
            await queue.put(await echo(number))

    async def consume():
        for _ in range(4):
            async with lock:
                log.append(await echo(await queue.get() * 10))

    await asyncio.gather(consume(), *map(produce, range(1, 5)))
    log += [await step for step in asyncio.as_completed([echo(5), echo(6)])]
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(gated("never"), 1)
    await asyncio.sleep(2)
    return await echo(log) == log, sorted(log)


async def test_asyncio_primitives_replay(local, eviction):
    assert await local.run(primitives) == (True, [5, 6, 10, 20, 30, 40])


async def helper(number):
    return await echo(number)


@flow
async def unordered(uses_wait: bool):
    if uses_wait:
        await asyncio.wait([asyncio.gather(echo(1)), asyncio.gather(echo(2))])
    for future in asyncio.as_completed([helper(1)]):
        await future


@pytest.mark.parametrize("uses_wait", [False, True])
async def test_an_order_that_cannot_be_replayed_is_refused(local, uses_wait):
    error = await local.fail(unordered, uses_wait=uses_wait)
    assert "an order that cannot be replayed" in error.title
    assert "asyncio.create_task" in error.detail


async def pages():
    try:
        for number in range(5):
            yield await echo(number)
    finally:
        await echo("closed")


@contextlib.asynccontextmanager
async def lease():
    await echo("acquired")
    try:
        yield
    finally:
        await echo("released")


@flow
async def generating():
    async with lease():
        async for page in pages():
            if page == 1:
                break


async def test_generators_and_context_managers_clean_up_once(local, eviction):
    await local.run(generating)
    assert probe.calls == ["acquired", 0, 1, "released", "closed"]


@flow
async def mapping():
    results = await decline.map(["a", "b"], tolerate="100%"), await echo.map({(1,): 2}), await echo.map([])
    with contextlib.suppress(Declined):
        await decline.map(["c", "d"], max_parallel=1)
    return results


async def test_a_map_tolerates_failures_or_raises_the_first(local, eviction):
    assert await local.run(mapping) == ([None, None], {(1,): 2}, [])
    assert "decline d" not in probe.calls


@flow
async def failing_branch():
    async with graft.open_nursery() as nursery:
        nursery.start_soon(decline, "visa")


async def test_a_failed_branch_shows_the_line_of_its_nursery(local):
    error = await local.fail(failing_branch)
    assert (error.type, error.cause[0].node) == ("python.Declined", "decline")
    assert "in failing_branch" in error.detail


@task
async def grouped():
    async with anyio.create_task_group():
        raise ShopError("one")


@flow
async def catches_group():
    try:
        await grouped()
    except ExceptionGroup as group:
        return [str(error) for error in group.exceptions]


async def test_a_group_of_one_exception_stays_a_group(local):
    assert await local.run(catches_group) == ["one"]


# Sub-flows and limits


@flow
def declared(card):
    return decline(echo(card))


@flow
async def awaits_declared():
    try:
        await declared("visa")
    except ShopError as error:
        return type(error).__name__, error.codes


async def test_an_exception_keeps_its_class_through_a_dag(site, eviction):
    assert await site.run(awaits_declared) == ("Declined", (51, 54))


@flow
async def recursive(depth: int):
    return 0 if depth == 0 else 1 + await recursive(depth - 1)


async def test_recursion_has_a_limit(local, monkeypatch):
    monkeypatch.setattr(activations, "MAX_DEPTH", 3)
    assert await local.run(recursive, depth=3) == 3
    assert "on more than 3 levels" in (await local.fail(recursive, "s", depth=4)).title


@flow
async def counting(count: int):
    return sum([await echo(number) for number in range(count)])


async def test_replays_that_need_several_pages_do_not_evict_each_other(local, monkeypatch):
    monkeypatch.setattr(async_flows, "MAX_CACHED", 1)
    monkeypatch.setattr(activations, "MAX_BATCH", 2)
    for run_id in "rst":
        await local.start(counting, run_id, count=4)
    assert [await local.result(run_id) for run_id in "rst"] == [6, 6, 6]


@task
async def remember(ctx):
    probe.values["keys"].add(ctx.idempotency_key)
    await anyio.lowlevel.checkpoint()


@flow
async def endless(received: int = 0):
    for expected in range(received, received + 100):
        assert await signal("event") == expected
        await remember()
    if expected + 1 < probe.values["iterations"]:
        graft.restart(received=expected + 1)


@pytest.mark.release
@pytest.mark.parametrize("iterations", [300, pytest.param(10_000, marks=pytest.mark.release)])
async def test_restarts_bound_the_replay_and_lose_no_signal(iterations, tmp_path, monkeypatch, steady_clock):
    activate, lengths = async_flows.FlowCoroutine.activate, {0}

    def measured(host, attempt, page):
        lengths.add(page.length)
        return activate(host, attempt, page)

    monkeypatch.setattr(async_flows.FlowCoroutine, "activate", measured)
    async with open_site(tmp_path, "a", monkeypatch, steady_clock, checks=False) as site:
        probe.values.update(keys=set(), iterations=iterations)
        await site.start(endless)
        for number in range(iterations):
            await site.runs.signal("r", "event", number)
            if number % 50 == 49:  # within the limit of the buffer
                await until(lambda: len(probe.values["keys"]) > number - 20)  # noqa: B023
            if number % (iterations // 3) == 70:
                await site.crash()
        await site.result()
        assert len(site.node.member.host.view.steps_of(1)) == 201
    assert len(probe.values["keys"]) == iterations
    assert max(lengths) == 401
