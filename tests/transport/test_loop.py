"""The asyncio loop on Trio, and its workarounds for trio-asyncio."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys

import pytest
import sniffio
import trio

from graft.transport.server import open_loop
from tests.support.waiting import until


async def test_asyncio_run_works_in_other_threads() -> None:
    """Importing trio_asyncio would break this, and libraries such as Dask run event loops in threads."""

    async def aio() -> str:
        await asyncio.sleep(0)
        return type(asyncio.get_running_loop()).__module__

    async with open_loop():
        response = await trio.to_thread.run_sync(lambda: asyncio.run(aio()))
    assert not response.startswith("trio_asyncio")


async def test_the_body_sees_no_loop() -> None:
    async with open_loop():
        assert sniffio.current_async_library() == "trio"
        with pytest.raises(RuntimeError):
            asyncio.get_running_loop()


async def test_unawaited_task_failure_is_only_logged(caplog: pytest.LogCaptureFixture) -> None:
    async def fail() -> None:
        raise ZeroDivisionError("nobody waits for this")

    async with open_loop() as loop:
        task = loop.create_task(fail())
        await until(task.done)
        del task
        answered = loop.create_future()
        loop.call_soon(answered.set_result, 1)
        await until(answered.done)  # the loop has released the task, which logs its error when collected
        gc.collect()
    assert "nobody waits" in caplog.text


async def test_cancellation_closes_the_loop() -> None:
    with trio.move_on_after(60) as outer:
        async with open_loop():
            outer.cancel()
            await trio.sleep_forever()
    assert outer.cancelled_caught


async def test_loops_nest() -> None:
    async with open_loop() as outer, open_loop() as inner:
        assert outer is not inner


async def test_running_loop_and_current_task_are_available() -> None:
    """Since Python 3.12 these lookups are implemented in C and use thread state, bypassing trio-asyncio."""

    async def check_loop() -> bool:
        event = asyncio.Event()
        loop.call_soon(event.set)
        await event.wait()
        async with asyncio.timeout(60):
            await asyncio.sleep(0.001)
        return asyncio.get_running_loop() is loop and asyncio.current_task() is task

    async with open_loop() as loop:
        task = loop.create_task(check_loop())
        await until(task.done)
        assert task.result() is True


BEFORE = {
    "nothing": "",
    "grpclib": "import grpclib.server, grpclib.client",
    "asyncio": "import asyncio; asyncio.run(asyncio.sleep(0))",
}
SERVED = """
import asyncio, functools, grpclib.utils
import graft.transport.server, graft.platform.asyncio_bridge
assert grpclib.utils._current_task is asyncio.current_task
assert not hasattr(asyncio.events, "BaseDefaultEventLoopPolicy") or sys.version_info < (3, 14)
asyncio.run(asyncio.sleep(0))
async def own() -> str:
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        group.create_task(asyncio.sleep(0))
    return type(asyncio.get_running_loop()).__module__
assert not asyncio.run(own()).startswith("trio_asyncio")
"""


@pytest.mark.slow
@pytest.mark.parametrize("before", BEFORE.values(), ids=BEFORE)
def test_import_order_does_not_matter(before: str) -> None:
    """Applications may use grpclib or asyncio alongside `graft.Client`, and must get no warnings."""
    program = f"import sys\n{before}\n{SERVED}"
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True, timeout=60)


async def test_ready_callbacks_share_an_iteration_of_trio() -> None:
    """Otherwise a reply waits for as many iterations as there are callbacks ahead of it."""
    iteration = 0
    iterations: list[int] = []
    async with open_loop() as loop:
        for _ in range(50):
            loop.call_soon(lambda: iterations.append(iteration))
        while len(iterations) < 50:
            await trio.lowlevel.checkpoint()
            iteration += 1
    assert len(set(iterations)) <= 2
