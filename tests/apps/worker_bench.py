"""A harness that runs single attempts on the worker of an app, without an engine."""

from __future__ import annotations

import asyncio
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue

import trio
from attrs import define
from msgspec.structs import replace

from graft.apps.process import WorkerSpec
from graft.apps.targets import Targets
from graft.apps.worker import open_app_worker
from graft.plan.actions import PythonAction
from graft.worker.settings import WorkerSettings
from tests.support.attempts import Bench, const
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

LONG_GRACE_MS = 4000 * int(DEFAULT_TIMEOUT_SECONDS)


@define
class AppBench(Bench):
    """A bench whose steps are functions of the test's own module."""

    def begin(self, function, arguments=None, *, event_loop="auto", is_awaited=False, **node):
        target = function if isinstance(function, str) else Targets({}).target_of(function)
        action = PythonAction(target, const(arguments or {}), event_loop=event_loop, role="call")
        return self.start(replace(self.assign(action, **node), is_awaited=is_awaited))

    async def step(self, function, arguments=None, **node):
        return await self.begin(function, arguments, **node).wait()


@asynccontextmanager
async def open_app_bench(directory, *, release="r1", flows=None, grace_ms=LONG_GRACE_MS, **options):
    spec = WorkerSpec("shop", release, flows or {}, directory, **options)
    settings = WorkerSettings(directory / "logs", directory / "files", stop_grace_ms=grace_ms)
    async with open_app_worker(spec, settings) as worker:
        yield AppBench(worker, Path())


@define
class AppLoop:
    """An event loop of the app, in its own thread. `loop` is the value for `WorkerSpec.loop`."""

    loop: object
    thread: threading.Thread
    stop: object

    def close(self):
        with suppress(RuntimeError):
            self.stop()
        self.thread.join()


@contextmanager
def app_loop(library):
    """Run a loop of "asyncio", "uvloop" or "trio" until the block ends."""
    started = SimpleQueue()

    async def asyncio_main():
        loop = asyncio.get_running_loop()
        finished = asyncio.Event()
        started.put((loop, lambda: loop.call_soon_threadsafe(finished.set)))
        await finished.wait()

    async def trio_main():
        token = trio.lowlevel.current_trio_token()
        finished = trio.Event()
        started.put((token, lambda: token.run_sync_soon(finished.set)))
        await finished.wait()

    def run():
        if library == "trio":
            trio.run(trio_main)
        else:
            __import__(library).run(asyncio_main())

    thread = threading.Thread(target=run, name=f"the app's {library}", daemon=True)
    thread.start()
    loop, stop = started.get(timeout=DEFAULT_TIMEOUT_SECONDS)
    running = AppLoop(loop, thread, stop)
    try:
        yield running
    finally:
        running.close()
