"""Use of Trio code from asyncio, through a private Trio thread.

Outside the main thread, Trio installs no signal handler and no wakeup descriptor. We rejected guest mode, which allows
only one Trio run per thread and makes sniffio's answer ambiguous, and trio-asyncio, which patches asyncio globally.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from contextvars import copy_context
from typing import Any, Final, Self

import trio

CLOSED: Final = "the client was closed while it was in use"
END: Final[Any] = object()  # marks an exhausted iterator


class TrioThread:
    """An asyncio context manager that runs Trio in a thread, inside the Trio context manager `resource()`."""

    _token: trio.lowlevel.TrioToken
    _nursery: trio.Nursery

    def __init__(self, resource: Callable[[], AbstractAsyncContextManager[Any]] = nullcontext) -> None:
        self._resource = resource
        self._thread = threading.Thread(target=self._run, name="graft client", daemon=True)
        self._started, self._finished = Future[None](), Future[None]()
        self._is_open = False

    @property
    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    async def __aenter__(self) -> Self:
        self._thread.start()
        try:
            await _wait(self._started)
        except BaseException:
            await self.__aexit__()  # noqa: ASYNC102 - asyncio
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        if self._is_open:
            self._is_open = False
            self._cancel(self._nursery.cancel_scope)
        try:
            await _wait(self._finished)  # noqa: ASYNC102 - asyncio
        finally:
            if self._finished.done():
                self._thread.join()

    def _run(self) -> None:
        try:
            trio.run(self._serve)
        except BaseException as error:  # noqa: ASYNC103 - raised in the owner
            self._finished.set_exception(error)
            if not self._started.done():
                self._started.set_exception(error)
        else:
            self._finished.set_result(None)

    async def _serve(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        async with self._resource(), trio.open_nursery() as self._nursery:
            self._is_open = True
            self._started.set_result(None)
            await trio.sleep_forever()

    def _cancel(self, scope: trio.CancelScope) -> None:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(scope.cancel)

    async def call[T](self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Call a Trio function. If the caller is cancelled, cancel the function and wait for it to exit.

        It sees the caller's context variables, such as the current span of a trace.
        """
        future, scope = Future[T](), trio.CancelScope()
        context = copy_context()

        async def run() -> None:
            try:
                with scope:
                    future.set_result(await function(*arguments))
            except Exception as error:
                future.set_exception(error)
            finally:
                if not future.done():
                    future.set_exception(RuntimeError(CLOSED))

        def start() -> None:
            try:
                context.run(self._nursery.start_soon, run)
            except RuntimeError:
                future.set_exception(RuntimeError(CLOSED))

        if not self._is_open:
            raise RuntimeError(CLOSED)
        self._token.run_sync_soon(start)
        return await _wait(future, lambda: self._cancel(scope))

    async def iterate[T](self, generator: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Yield the items of a Trio generator, which must not hold a cancel scope across `yield`."""
        try:
            while (item := await self.call(anext, generator, END)) is not END:
                yield item
        finally:
            try:
                await self.call(generator.aclose)  # noqa: ASYNC102 - asyncio
            except RuntimeError:
                if self._is_open:  # otherwise Trio closes it on exit
                    raise


async def _wait[T](future: Future[T], on_cancel: Callable[[], None] = lambda: None) -> T:
    """Wait for `future` under asyncio, deferring cancellation until it is done."""
    loop, done = asyncio.get_running_loop(), asyncio.Event()
    future.add_done_callback(lambda _: loop.is_closed() or loop.call_soon_threadsafe(done.set))
    try:
        await done.wait()
    except asyncio.CancelledError:
        on_cancel()
        while not future.done():
            with suppress(asyncio.CancelledError):  # the first one is re-raised
                await done.wait()  # noqa: ASYNC102 - asyncio
        raise
    return future.result()
