"""Cancellation, timeouts and background tasks, where a flow's loop has to behave like that of asyncio."""

import asyncio
import contextlib

import anyio
import pytest
import trio

import graft
from graft import flow, signal, task
from graft.worker.kinds import async_flows
from tests.async_flows.sites import eviction, local, probe, steady_clock  # noqa: F401
from tests.async_flows.tasks import ShopError, decline, echo, gated
from tests.support.waiting import pause, until

# ruff: noqa: F811, ASYNC102, ASYNC119, ASYNC120, RUF006

# The order of callbacks


async def cancel_then_yield():
    woken = []

    async def wait(name):
        try:
            await asyncio.Event().wait()
        finally:
            woken.append(name)

    first, second = asyncio.create_task(wait("first")), asyncio.create_task(wait("second"))
    await asyncio.sleep(0)
    second.cancel()
    first.cancel()
    await asyncio.sleep(0)
    return [*woken, first.cancelled()]


@flow
async def cancelling():
    return await cancel_then_yield()


async def test_cancelled_tasks_wake_in_the_order_of_asyncio(local):
    expected = await trio.to_thread.run_sync(asyncio.run, cancel_then_yield())
    assert await local.run(cancelling) == expected == ["second", "first", True]


# A timeout inside a deadline


@task
async def slow_to_stop():
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await pause(3)


@contextlib.asynccontextmanager
async def timeout(library, seconds):
    if library == "asyncio":
        async with asyncio.timeout(seconds):
            yield
    else:
        with {"anyio": anyio, "graft": graft}[library].fail_after(seconds):
            yield


@flow
async def overtaken(outer: str, inner: str, inner_seconds: int, outer_seconds: int):
    try:
        async with timeout(outer, outer_seconds):
            try:
                async with timeout(inner, inner_seconds):
                    await slow_to_stop()
            except TimeoutError:
                return await echo("fallback")
            finally:
                await echo("cleanup")
    except TimeoutError:
        return "deadline"


@pytest.mark.matrix
@pytest.mark.parametrize(("inner_seconds", "outer_seconds"), [(1, 2), (2, 1)], ids=["inner", "outer"])
@pytest.mark.parametrize(
    ("outer", "inner"),
    [("graft", "asyncio"), ("graft", "anyio"), ("graft", "graft"), ("asyncio", "asyncio"), ("asyncio", "graft")],
)
async def test_a_deadline_that_passes_while_a_step_stops_skips_the_timeout_handler(
    local, outer, inner, inner_seconds, outer_seconds
):
    seconds = {"inner_seconds": inner_seconds, "outer_seconds": outer_seconds}
    assert await local.run(overtaken, outer=outer, inner=inner, **seconds) == "deadline"
    assert probe.calls == ["cleanup"]


@pytest.mark.parametrize(("outer", "inner"), [("asyncio", "anyio"), ("anyio", "asyncio"), ("anyio", "graft")])
async def test_no_fallback_starts_after_the_deadline_of_another_library(local, outer, inner):
    assert await local.run(overtaken, outer=outer, inner=inner, inner_seconds=1, outer_seconds=2) == "deadline"
    assert "fallback" not in probe.calls


@flow
async def cancelled_in_handler(inner: str):
    with graft.CancelScope() as scope:
        try:
            async with timeout(inner, 1):
                await gated("slow")
        except TimeoutError:
            await echo("in time")
            scope.cancel()
            await echo("too late")
    return scope.cancelled_caught


@pytest.mark.parametrize("inner", ["asyncio", "anyio", "graft"])
async def test_a_timeout_handler_is_not_cleanup(local, inner):
    assert await local.run(cancelled_in_handler, inner=inner) is True
    assert probe.calls[-1] == "in time"


async def release(inner):
    for _ in range(2):
        try:
            async with timeout(inner, 1):
                await asyncio.sleep(60)
        except TimeoutError:
            await echo("forced")


@flow
async def timeout_in_cleanup(inner: str):
    with graft.move_on_after(1):
        try:
            await graft.sleep(60)
        finally:
            await release(inner)
            try:
                await gated("slow", timeout=1)
            except TimeoutError:
                await echo("alerted")


@pytest.mark.parametrize("inner", ["asyncio", "anyio", "graft"])
async def test_a_timeout_handler_inside_cleanup_is_cleanup(local, eviction, inner):
    await local.run(timeout_in_cleanup, inner=inner)
    assert probe.calls == ["forced", "forced", "slow", "slow stopped", "alerted"]


# Background tasks


@flow
async def counter(count: int = 0):
    async def listen():
        graft.restart(count=count + await signal("bump"))

    listener = asyncio.create_task(listen())
    try:
        await signal("stop")
    finally:
        await echo(f"left {count}")
    listener.cancel()
    return count


async def test_a_background_task_restarts_its_flow(local, eviction):
    await local.start(counter)
    await local.runs.signal("r", "bump", 2)
    await local.reach("stop@2")
    await local.runs.signal("r", "stop")
    assert await local.result() == 2
    assert probe.calls == ["left 0", "left 2"]


@flow
async def splitter(is_awaited: bool = False):
    async def serve():
        return 100 // await signal("share")

    server = asyncio.create_task(serve())
    server.add_done_callback(lambda _: None)
    await signal("stop")
    if is_awaited:
        with contextlib.suppress(ZeroDivisionError):
            await server
        await signal("again")
    server.cancel()


@pytest.fixture
def warnings(monkeypatch):
    texts = []
    monkeypatch.setattr(async_flows.FlowCoroutine, "warn", lambda _, text: texts.append(text))
    return texts


async def test_a_background_task_that_fails_is_shown_until_it_is_awaited(local, eviction, warnings):
    await local.start(splitter, is_awaited=True)
    await local.runs.signal("r", "share", 0)
    await until(lambda: "has failed with ZeroDivisionError" in getattr(local.steps().get("flow"), "reason", ""))
    await local.runs.signal("r", "stop")
    await local.reach("again")
    assert "ZeroDivisionError" not in (await local.reach("flow")).reason
    (warning,) = warnings
    line = splitter.function.__code__.co_firstlineno + 3
    assert f"has failed at test_scheduling.py:{line}, and nothing awaits it: ZeroDivisionError: " in warning


@flow
async def gatherer() -> list[str]:
    async def divide(seconds):
        await asyncio.sleep(seconds)
        return 1 / (seconds - 1)

    return [type(result).__name__ for result in await asyncio.gather(divide(1), divide(2), return_exceptions=True)]


async def test_a_failure_that_gather_will_return_gets_no_warning(local, warnings):
    assert await local.run(gatherer) == ["ZeroDivisionError", "float"]
    assert warnings == []


async def test_a_failure_that_was_never_awaited_is_in_the_summary(local):
    await local.start(splitter)
    await local.runs.signal("r", "share", 0)
    await local.runs.signal("r", "stop")
    await local.result()
    assert "has failed with ZeroDivisionError" in local.steps()["flow"].reason


@flow
async def seen_failures():
    async def helper():
        await decline("visa")

    early = asyncio.create_task(decline("amex"))
    await asyncio.gather(helper(), return_exceptions=True)
    await echo(1)
    with contextlib.suppress(ShopError):
        await early


async def test_failures_that_are_seen_elsewhere_get_no_warning(local, warnings):
    await local.run(seen_failures)
    assert warnings == []


# Deadlocks

LIMIT = asyncio.Semaphore(0)


@flow
async def deadlocked(case: str):
    lock = asyncio.Lock()

    async def pages():
        async with lock:
            yield await echo(1)

    async def crash():
        await lock.acquire()
        raise KeyError

    if case == "shared":
        await LIMIT.acquire()
    elif case == "generator":
        await anext(pages())
    else:
        asyncio.create_task(crash())
        await echo(1)
    await lock.acquire()


@pytest.mark.parametrize(
    ("case", "cause"),
    [("shared", "flows cannot share one"), ("generator", "generator `pages` at"), ("task", "failed with KeyError")],
)
async def test_a_deadlock_names_its_likely_cause(local, case, cause):
    assert cause in (await local.fail(deadlocked, case=case)).detail


@flow
async def polling():
    running = asyncio.create_task(echo(1))
    while not running.done():  # noqa: ASYNC110
        await asyncio.sleep(0)


async def test_polling_a_step_names_the_cause(local, monkeypatch):
    monkeypatch.setenv(async_flows.YIELD_VARIABLE, "0.2")
    assert "do not poll them with `asyncio.sleep(0)`" in (await local.fail(polling)).detail
