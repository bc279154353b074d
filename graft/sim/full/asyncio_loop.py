"""An asyncio loop in virtual time, for real tasks.

It has no thread: the Trio tasks that wait for it take turns running one iteration. Modules are imported once for all
runs, so their semaphores and locks also need the same loop in every run.
"""

from __future__ import annotations

import asyncio
import math
import selectors
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, suppress
from functools import cache, partial
from typing import Any, Final

import trio
from trio._core import _run

from graft.sim.flow.interfaces import NotSimulated
from graft.sim.full.sandbox import Sandbox
from graft.sim.full.user_frames import in_step
from graft.sim.patches import patched
from graft.sim.services.proxy import current_proxy
from graft.sim.services.runs import ServiceRun, call_blocking
from graft.worker.python.asyncio_loop import StepLoop
from graft.worker.python.invocation import held_on_loop
from graft.worker.python.loop_calls import AsyncioLoop, Call

MAX_BLOCK_SECONDS: Final = 600.0  # in virtual time, for start-up or cleanup code
MAX_QUIET_ITERATIONS: Final = 100  # without a response from a service, after which other tasks get a turn


class _OrderedSelector(selectors.SelectSelector):
    """A selector that reports sockets in the order of their registration, rather than of their descriptors."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        order = list(self.get_map())
        return sorted(super().select(timeout), key=lambda event: order.index(event[0].fd))


def _outside_loop(function: Callable[..., Any], *args: Any) -> Any:
    """Call the function of a simulated thread. A real thread has no running loop, which Django's ORM checks."""
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        return function(*args)
    finally:
        asyncio._set_running_loop(loop)


async def _call_inline(function: Callable[..., Any], *args: Any) -> Any:
    return _outside_loop(function, *args)


def first_of(call: Call, other: Future[Any] | None) -> Future[None]:
    """Return a future that is done once a call or another future is."""
    first = Future[None]()

    def finish(_: object) -> None:
        if not first.done():
            first.set_result(None)

    call.add_done_callback(finish)
    if other is not None:
        other.add_done_callback(finish)
    return first


class VirtualLoop(StepLoop):
    """A loop that uses Trio's clock and the simulated threads."""

    _selector: selectors.BaseSelector
    _ready: deque[asyncio.Handle]
    _scheduled: list[asyncio.TimerHandle]

    def __init__(self) -> None:
        super().__init__(_OrderedSelector())
        self._idle = trio.lowlevel.ParkingLot()
        self._sandbox: Sandbox | None = None
        self._calls = AsyncioLoop(self)
        self._is_blocking = False  # inside `_block`
        self._trio_seconds = 0.0  # the last reading of Trio's clock, which is gone when a run is torn down
        self._skipped_seconds = 0.0  # by `_block`, while Trio's clock stood still

    def enter(self, sandbox: Sandbox) -> VirtualLoop:
        """Prepare for a step of the run that owns `sandbox`, dropping the callbacks of earlier runs."""
        if sandbox is not self._sandbox:
            self._sandbox = sandbox
            self._skipped_seconds = 0.0
            self._ready.clear()
            self._scheduled.clear()
        if ServiceRun.current is not None:
            ServiceRun.current.wake_loop = self._wake_to_read
        return self

    def time(self) -> float:
        if trio.lowlevel.in_trio_run():
            self._trio_seconds = trio.current_time()
        return self._trio_seconds + self._skipped_seconds

    def hold(self, manager: AbstractAsyncContextManager[object]) -> AbstractContextManager[None]:
        """Return a context manager that enters and leaves an async one while the simulation stands still."""
        return held_on_loop(manager, self._calls, self._block)

    def complete(self, awaitable: Awaitable[object]) -> None:
        """Await something while the simulation stands still."""
        call = self._calls.start(lambda: awaitable)
        self._block(call, None)
        call.result().unwrap()

    def _block(self, call: Call, unless: Future[Any] | None) -> None:
        """Run the loop, skipping its waits, until a call or `unless` has finished. Raises TimeoutError."""
        finished = first_of(call, unless)
        deadline = self.time() + MAX_BLOCK_SECONDS
        spare_iterations = MAX_QUIET_ITERATIONS  # for background tasks, such as a pool's, to reach their first wait
        with patched([(self, "_is_blocking", True)]):
            while spare_iterations:
                self._iterate()
                if (proxy := current_proxy()) is not None:
                    proxy.settle()
                if self._ready or self._selector.select(0):
                    spare_iterations -= finished.done()
                elif finished.done():
                    return
                elif self._scheduled and self._scheduled[0].when() < deadline:
                    self._skipped_seconds += max(0.0, self._scheduled[0].when() - self.time())
                else:
                    raise TimeoutError("it waits forever, or for a thread that a library has started")

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:  # type: ignore[override]
        if self._is_blocking:  # Nothing would deliver the result of a simulated thread.
            return self.create_task(_call_inline(func, *args))
        return super().run_in_executor(None, _outside_loop, call_blocking, func, *args)

    def call_soon(self, callback: Callable[..., Any], *args: Any, context: Any = None) -> asyncio.Handle:  # type: ignore[override]
        if ServiceRun.current is not None and isinstance(task := getattr(callback, "__self__", None), asyncio.Task):
            callback = partial(_step_task, ServiceRun.current, task, callback)
        return super().call_soon(callback, *args, context=context)

    def _make_self_pipe(self) -> None:
        """Do nothing, because the loop never blocks in its selector."""

    _close_self_pipe = _make_self_pipe

    def __del__(self, *_: Any) -> None:
        """Do not warn that the loop is still open, since it holds no resources."""

    def _write_to_self(self) -> None:
        if trio.lowlevel.in_trio_run():
            self._idle.unpark_all()

    async def wait_from_trio(self, future: Future[Any]) -> None:
        future.add_done_callback(lambda _: self._idle.unpark_all())  # another task may have to take over the timers
        while True:
            if ServiceRun.current is None:
                self._run_iteration()
            else:
                self._run_until_idle(ServiceRun.current)
            if future.done():
                return
            if self._ready or (ServiceRun.current is not None and self._selector.select(0)):
                await trio.lowlevel.checkpoint()
            else:
                with trio.move_on_at(
                    self._scheduled[0].when() - self._skipped_seconds if self._scheduled else math.inf
                ):
                    await self._idle.park()

    def _wake_to_read(self) -> None:
        if not self.is_running() and self._selector.select(0):
            self._write_to_self()

    def _run_until_idle(self, services: ServiceRun) -> None:
        """Run without letting virtual time pass, so that a run does not depend on how many requests a driver needs."""
        quiet = 0
        while quiet < MAX_QUIET_ITERATIONS:
            deliveries = services.deliveries
            with services.sending(None):
                self._run_iteration()
            if not (self._ready or self._selector.select(0)):
                return
            quiet = quiet + 1 if services.deliveries == deliveries else 0

    def _iterate(self) -> None:
        self.stop()
        with outside_trio(), suppress(SystemExit):
            self.run_forever()

    def _run_iteration(self) -> None:
        assert self._sandbox is not None
        sandbox, count = self._sandbox, len(self._sandbox.threads)
        self._iterate()
        if any(map(threading.Thread.is_alive, sandbox.threads[count:])):  # virtual time would not wait for it
            error = NotSimulated(
                in_step.get(),
                "it uses a library that starts a thread",
                "use its synchronous form, or `asyncio.to_thread`",
            )
            sandbox.violation = sandbox.violation or error


def _step_task(services: ServiceRun, task: asyncio.Task[Any], step: Callable[..., Any], *args: Any) -> None:
    with services.asyncio_step(task.get_coro()):
        step(*args)


@contextmanager
def outside_trio() -> Iterator[None]:
    """Hide the current Trio task, so that sniffio and trio-asyncio find the asyncio loop."""
    state, library = _run.GLOBAL_RUN_CONTEXT, vars(_run)["sniffio_library"]
    task, name = vars(state).pop("task", None), library.name
    library.name = None
    try:
        yield
    finally:
        library.name = name
        if task is not None:
            state.task = task


@cache
def virtual_loop() -> VirtualLoop:
    return VirtualLoop()
