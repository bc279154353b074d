"""Steps that use asyncio: results, output, cancellation and cleanup."""

import pytest

from graft.plan.actions import PythonAction
from tests.support.attempts import error, everywhere, everywhere_in_ci, value
from tests.support.step_functions import start_step
from tests.support.waiting import until

STEPS = """
import asyncio, importlib, sys, time, trio

async def hold(name):
    try:
        print("holding")
        await asyncio.sleep(300)
    finally:
        await asyncio.sleep(0.01)
        print("cleaned", name)

async def everyday(ctx):
    ctx.log(ctx.step)
    async with asyncio.timeout(300), asyncio.TaskGroup() as group:
        group.create_task(asyncio.to_thread(print, "thread"))
    await asyncio.get_running_loop().run_in_executor(None, print, "executor")
    process = await asyncio.create_subprocess_shell("echo hi; exit 3", stdout=asyncio.subprocess.PIPE)
    return [(await process.communicate())[0].decode(), process.returncode]

async def numbers():
    try:
        yield 1
    finally:
        await asyncio.sleep(0.05)
        print("cleaned generator")

async def leaks():
    asyncio.create_task(hold("child"))
    await asyncio.sleep(0)
    async for number in numbers():
        return number

def poll(ctx):
    print("polling")
    while not ctx.is_stopped:
        time.sleep(0.01)
    print("cleaned thread")

async def waits(ctx):
    asyncio.create_task(hold("child"))
    await asyncio.gather(hold("main"), asyncio.to_thread(poll, ctx))

async def stubborn():
    try:
        await hold("once")
    except asyncio.CancelledError:
        await asyncio.sleep(300)

async def exits():
    async def child():
        sys.exit(2)
    await asyncio.create_task(child())

async def cancels_itself():
    asyncio.current_task().cancel()
    await asyncio.sleep(300)

async def hidden():
    print("ran")
    return await importlib.import_module("asyncio").sleep(0.001, 1)

async def on_trio():
    await trio.sleep(0.001)

def decorated():
    return asyncio.sleep(0.001, 1)
"""


@pytest.fixture
async def bench(bench):
    (bench.base / "steps.py").write_text(STEPS)
    return bench


@everywhere
async def test_threads_subprocesses_and_output(bench):
    assert value(await bench.call("steps:everyday")) == ["hi\n", 3]
    assert bench.log() == ["log step", "out thread", "out executor"]


@pytest.mark.parametrize("grace_ms", [300_000])
async def test_leftovers_finish_before_the_step(bench):
    assert value(await bench.call("steps:leaks")) == 1
    assert {"out cleaned child", "out cleaned generator"} <= set(bench.log())
    assert "cancelled an asyncio task" in str(bench.log())


@everywhere_in_ci
@pytest.mark.parametrize("grace_ms", [300_000])
async def test_cancellation_waits_for_cleanup(bench):
    pending = start_step(bench, "steps:waits")
    await until(lambda: "polling" in str(bench.log()))
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"
    assert all(f"cleaned {name}" in str(bench.log()) for name in ("main", "child", "thread"))


@pytest.mark.parametrize("grace_ms", [50])
async def test_a_timeout_stops_a_task_that_ignores_it(bench):
    assert (await start_step(bench, "steps:stubborn", timeout_ms=300).wait()).error.type == "timeout"


async def test_the_loop_survives_base_exceptions(bench):
    assert error(await bench.call("steps:exits")).type == "python.SystemExit"
    assert error(await bench.call("steps:cancels_itself")).type == "python.CancelledError"
    assert value(await bench.call("steps:decorated")) == 1


@everywhere
async def test_the_wrong_loop_names_the_option(bench):
    assert 'event_loop = "asyncio"' in error(await bench.call("steps:hidden")).detail
    assert bench.log().count("out ran") == 1
    assert value(await bench.do(PythonAction("steps:hidden", event_loop="asyncio"))) == 1
    assert 'event_loop = "trio"' in error(await bench.do(PythonAction("steps:on_trio", event_loop="asyncio"))).detail
