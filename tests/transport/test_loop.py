"""The asyncio loop on Trio, and its workarounds for trio-asyncio."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextvars import Context

import pytest
import trio

from tests.support.waiting import until


def open_loop():
    from graft.platform.asyncio_bridge import trio_asyncio  # Importing it patches asyncio.

    return trio_asyncio.open_loop()


async def test_asyncio_run_works_in_other_threads() -> None:
    """Importing trio_asyncio would break this, and libraries such as Dask run event loops in threads."""

    async def aio() -> str:
        await asyncio.sleep(0)
        return type(asyncio.get_running_loop()).__module__

    async with open_loop():
        response = await trio.to_thread.run_sync(Context().run, asyncio.run, aio())
    assert not response.startswith("trio_asyncio")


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
assert not hasattr(asyncio.events, "BaseDefaultEventLoopPolicy")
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
