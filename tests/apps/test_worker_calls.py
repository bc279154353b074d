"""The execution and cancellation of an app's tasks, and `around_step`."""

from __future__ import annotations

import asyncio
import functools
import os
import subprocess
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from types import SimpleNamespace
from unittest import mock

import pytest
import sniffio
import trio

import graft
from graft.apps.worker import running_worker_spec
from graft.plan.actions import RunAction
from graft.worker.python.library_hooks import hook_libraries
from tests.apps.worker_bench import app_loop, open_app_bench
from tests.support.attempts import error, value
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, never, until

tenant = ContextVar("tenant", default="")
shared = SimpleNamespace()


@pytest.fixture(autouse=True)
def _reset_shared():
    vars(shared).update(started=threading.Event(), released=threading.Event(), events=[])
    yield
    shared.released.set()


@pytest.fixture(params=["asyncio", "trio", "uvloop"])
def app(request):
    pytest.importorskip(request.param)
    with app_loop(request.param) as running:
        yield running


def thread_name():
    return threading.current_thread().name


async def async_thread_name():
    return thread_name()


def decorated(function):
    @functools.wraps(function)
    def call():
        return function()

    return call


@decorated
async def decorated_thread_name():
    return thread_name()


async def library():
    return sniffio.current_async_library()


async def wait_forever():
    shared.started.set()
    try:
        event = trio.Event() if await library() == "trio" else asyncio.Event()
        await event.wait()
    finally:
        shared.events.append("cleaned up")


def returns_coroutine():
    return wait_forever()


def blocks():
    # An abandoned thread outlives its test, and must not touch the next one's state.
    own = SimpleNamespace(**vars(shared))
    own.started.set()
    own.released.wait(DEFAULT_TIMEOUT_SECONDS)
    own.events.append("returned")


async def raises(name):
    raises_in_thread(name)


def raises_in_thread(name):
    raise {"SystemExit": SystemExit, "KeyboardInterrupt": KeyboardInterrupt, "ValueError": ValueError}[name](name)


def price():
    return 1


def total():
    return price() * 2


def current_app():
    return running_worker_spec().app


def start_sleeper():
    print("started")
    shared.child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)


async def test_async_tasks_run_on_the_apps_loop_and_others_in_threads(tmp_path, app):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        assert value(await bench.step(async_thread_name)) == app.thread.name
        assert value(await bench.step(decorated_thread_name)) == app.thread.name
        assert value(await bench.step(thread_name)) not in (app.thread.name, thread_name())


async def test_without_a_loop_async_tasks_run_on_a_background_asyncio_loop(tmp_path):
    async with open_app_bench(tmp_path) as bench:
        assert value(await bench.step(library)) == "asyncio"


@pytest.mark.parametrize("declared", ["asyncio", "trio"])
async def test_a_task_gets_the_library_that_it_declares(tmp_path, app, declared):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        assert value(await bench.step(library, event_loop=declared)) == declared


async def test_a_task_sees_patches(tmp_path):
    async with open_app_bench(tmp_path) as bench:
        with mock.patch(f"{__name__}.price", return_value=21):
            assert value(await bench.step(total)) == 42
            assert value(await bench.step(f"{__name__}:price")) == 21
        assert value(await bench.step(price)) == 1


async def test_a_step_knows_its_app(tmp_path):
    async with open_app_bench(tmp_path) as bench:
        assert value(await bench.step(current_app)) == "shop"
        assert running_worker_spec() is None


@pytest.mark.parametrize("name", ["SystemExit", "KeyboardInterrupt"])
async def test_an_exit_fails_the_step_and_leaves_the_loop_running(tmp_path, app, name):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        for function in (raises, raises_in_thread):
            assert error(await bench.step(function, {"name": name})).type == f"python.{name}"
        assert value(await bench.step(async_thread_name)) == app.thread.name


@pytest.mark.parametrize("function", [wait_forever, returns_coroutine])
async def test_cancellation_reaches_an_async_task(tmp_path, app, function):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        pending = bench.begin(function)
        await until(shared.started.is_set)
        pending.cancel()
        assert (await pending.wait()).status == "cancelled"
        assert shared.events == ["cleaned up"]


async def test_a_timeout_reaches_an_async_task(tmp_path, app):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        assert (await bench.step(wait_forever, timeout_ms=20)).status == "timed_out"
        assert shared.events == ["cleaned up"] * shared.started.is_set()


async def test_a_loop_that_shuts_down_loses_its_steps(tmp_path, app):
    async with open_app_bench(tmp_path, loop=app.loop) as bench:
        pending = bench.begin(wait_forever, effect="once")
        await until(shared.started.is_set)
        app.close()
        running = await pending.wait()
        assert (running.status, running.error.type) == ("lost", "lost_member")
        later = await bench.step(wait_forever)
        assert (later.status, later.error.type) == ("lost", "shortage")


async def test_a_loop_that_is_closed_without_running_does_not_hang_a_step(tmp_path):
    loop = asyncio.SelectorEventLoop()  # trio-asyncio, once imported, refuses `new_event_loop` under Trio
    async with open_app_bench(tmp_path, loop=loop) as bench:
        cancelled = bench.begin(wait_forever, effect="once")
        dropped = bench.begin(wait_forever)
        await until(lambda: len(loop._ready) == 2)
        cancelled.cancel()
        assert (await cancelled.wait()).status == "cancelled"
        loop.close()
        assert (await dropped.wait()).error.type == "shortage"


async def test_a_thread_is_abandoned_after_the_grace_period(tmp_path):
    async with open_app_bench(tmp_path, grace_ms=1) as bench:
        pending = bench.begin(blocks)
        await until(shared.started.is_set)
        pending.cancel()
        assert (await pending.wait()).status == "cancelled"
        assert shared.events == []


async def blocks_in_thread():
    await asyncio.to_thread(blocks)


@pytest.mark.parametrize("function", [blocks, blocks_in_thread])
async def test_a_once_step_settles_only_when_its_thread_returns(tmp_path, function):
    async with open_app_bench(tmp_path, grace_ms=1) as bench:
        pending = bench.begin(function, effect="once")
        await until(shared.started.is_set)
        pending.cancel()
        await until(lambda: any("its function has not returned" in line for line in bench.log()))
        await never(pending.ended.is_set, 0.05)
        shared.released.set()
        assert (await pending.wait()).status == "succeeded"
        assert shared.events == ["returned"]


async def test_closing_neither_waits_for_a_once_thread_nor_settles_it(tmp_path):
    async with open_app_bench(tmp_path, grace_ms=1) as bench:
        pending = bench.begin(blocks, effect="once")
        await until(shared.started.is_set)
    assert pending.outcome is None
    assert shared.events == []


async def test_max_steps_limits_threads(tmp_path):
    async with open_app_bench(tmp_path, max_steps=1) as bench:
        first = bench.begin(blocks)
        await until(shared.started.is_set)
        second = bench.begin(price)
        await never(second.ended.is_set, 0.05)
        shared.released.set()
        assert (value(await first.wait()), value(await second.wait())) == (None, 1)


async def test_output_and_subprocesses_are_left_alone(tmp_path, capsys):
    hook_libraries()  # as another kind of worker in this process would
    async with open_app_bench(tmp_path) as bench:
        value(await bench.step(start_sleeper))
    with shared.child as child:
        assert child.poll() is None
        child.communicate(b"\n")
    assert (capsys.readouterr().out, bench.log()) == ("started\n", [])


async def test_a_command_runs_in_the_apps_directory(tmp_path):
    async with open_app_bench(tmp_path) as bench:
        assert value(await bench.do(RunAction("pwd -P"))) == os.fspath(tmp_path)


# around_step


def record(name, ctx):
    shared.events.append(f"enter {name} {ctx.step} after {tenant.get() or 'nothing'}")
    return tenant.set(name)


def swallowing(name):
    @contextmanager
    def around(ctx):
        token = record(name, ctx)
        shared.thread = thread_name()
        try:
            yield
        except ValueError:
            shared.events.append(f"{name} saw the error")
        tenant.reset(token)
        shared.events.append(f"exit {name}")

    return around


def async_swallowing(name):
    @asynccontextmanager
    async def around(ctx):
        token = record(name, ctx)
        shared.async_thread = thread_name()
        try:
            yield
        except ValueError:
            shared.events.append(f"{name} saw the error")
        tenant.reset(token)
        shared.events.append(f"exit {name}")

    return around


def reads_tenant(fails):
    shared.events.append(f"call in {tenant.get()}")
    if fails:
        raise ValueError("declined")
    return thread_name()


async def async_reads_tenant(fails):
    return reads_tenant(fails)


@pytest.mark.parametrize("function", [reads_tenant, async_reads_tenant])
async def test_managers_nest_in_order_where_the_task_runs(tmp_path, app, function):
    managers = [swallowing("a"), async_swallowing("b"), swallowing("c"), async_swallowing("d")]
    async with open_app_bench(tmp_path, loop=app.loop, around_step=managers) as bench:
        assert value(await bench.step(function, {"fails": False})) == shared.thread
    assert shared.async_thread == app.thread.name
    assert shared.events == [
        "enter a step after nothing",
        "enter b step after a",
        "enter c step after b",
        "enter d step after c",
        "call in d",
        *(f"exit {name}" for name in "dcba"),
    ]


@pytest.mark.parametrize("function", [reads_tenant, async_reads_tenant])
async def test_every_manager_sees_a_failure_and_none_can_hide_it(tmp_path, app, function):
    managers = [swallowing("a"), async_swallowing("b"), swallowing("c")]
    async with open_app_bench(tmp_path, loop=app.loop, around_step=managers) as bench:
        assert error(await bench.step(function, {"fails": True})).title == "ValueError: declined"
    assert [event for event in shared.events if "saw" in event] == [f"{name} saw the error" for name in "cba"]


@pytest.mark.parametrize("when", ["enter", "exit"])
@pytest.mark.parametrize("function", [reads_tenant, async_reads_tenant])
async def test_an_error_of_a_manager_fails_the_step(tmp_path, function, when):
    @asynccontextmanager
    async def transaction(ctx):
        if when == "exit":
            yield
        raise OSError(when)

    async with open_app_bench(tmp_path, around_step=[transaction]) as bench:
        assert error(await bench.step(function, {"fails": False})).title == f"OSError: {when}"
    assert len(shared.events) == (when == "exit")


@pytest.mark.parametrize("function", [reads_tenant, async_reads_tenant])
@pytest.mark.parametrize(
    ("effect", "when", "raised", "is_in_doubt"),
    [
        ("once", "exit", KeyError, True),
        ("once", "exit", ConnectionRefusedError, True),
        ("once", "exit", graft.Skip, True),
        ("once", "exit", graft.NoEffect, False),
        ("once", "enter", KeyError, False),
        ("idempotent", "exit", KeyError, False),
    ],
)
async def test_a_once_step_is_in_doubt_if_a_manager_raises_after_it_has_returned(
    tmp_path, function, effect, when, raised, is_in_doubt
):
    @contextmanager
    def metrics(ctx):
        if when == "exit":
            yield
        raise raised("no metrics")

    async with open_app_bench(tmp_path, around_step=[metrics]) as bench:
        outcome = await bench.step(function, {"fails": False}, effect=effect)
    assert (outcome.status, outcome.error.type) == ("failed", f"python.{raised.__name__}")
    assert outcome.is_in_doubt == is_in_doubt
    assert outcome.had_no_effect == (raised is graft.NoEffect)


async def test_a_manager_stays_open_while_a_returned_coroutine_runs(tmp_path):
    @contextmanager
    def around(ctx):
        with suppress(asyncio.CancelledError):
            yield
        shared.events.append("exit")

    async with open_app_bench(tmp_path, around_step=[around]) as bench:
        pending = bench.begin(returns_coroutine)
        await until(shared.started.is_set)
        pending.cancel()
        assert (await pending.wait()).status == "cancelled"
    assert shared.events == ["cleaned up", "exit"]


async def test_an_undecorated_generator_is_explained(tmp_path):
    def around(ctx):
        yield

    async with open_app_bench(tmp_path, around_step=[around]) as bench:
        assert "decorate it with `@contextmanager`" in error(await bench.step(price)).title
