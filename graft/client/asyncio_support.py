"""The forwarding that lets asyncio code use `graft.Client`, which is written for Trio.

A client that is opened under asyncio lives in a `TrioThread`. Its methods run there, while the caller's own code
(iterators and callbacks) stays in the caller's loop.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Collection, Iterable
from contextlib import suppress
from functools import partial, wraps
from typing import Any

import trio

from graft.client.trio_thread import END, TrioThread


def supports_asyncio[T](cls: type[T]) -> type[T]:
    """Forward the public async methods and streams of a class to its instance's `_thread`, if it has one."""
    for name, method in list(vars(cls).items()):
        if name.startswith("_") or not inspect.isfunction(method):
            continue
        if inspect.iscoroutinefunction(method):
            setattr(cls, name, _forward_call(method))
        elif method.__annotations__["return"].startswith("AsyncGenerator"):
            setattr(cls, name, _forward_stream(method))
    return cls


def _other_thread(client: Any) -> TrioThread | None:
    thread: TrioThread | None = client._thread
    return None if thread is None or thread.is_current else thread


def _forward_call(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        if (thread := _other_thread(self)) is None:
            return await method(self, *args, **kwargs)
        return await thread.call(partial(method, self, *args, **kwargs))

    return call


def _forward_stream(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def stream(self: Any, *args: Any, **kwargs: Any) -> Any:
        if (thread := _other_thread(self)) is None:
            return method(self, *args, **kwargs)
        options = {name: _bind_to_loop(value) for name, value in kwargs.items()}
        return thread.iterate(method(self, *map(_bind_to_loop, args), **options))

    return stream


def _bind_to_loop(argument: Any) -> Any:
    """Make a callback or lazy iterable run in the current asyncio loop when the Trio thread uses it."""
    loop = asyncio.get_running_loop()
    if isinstance(argument, AsyncIterable) or (isinstance(argument, Iterable) and not isinstance(argument, Collection)):
        return _iterate_in(loop, argument)
    return partial(loop.call_soon_threadsafe, argument) if callable(argument) else argument


async def _iterate_in[T](loop: asyncio.AbstractEventLoop, source: Iterable[T] | AsyncIterable[T]) -> AsyncGenerator[T]:
    """Yield under Trio the items of `source`, which a single task of `loop` reads on demand."""
    token, demand = trio.lowlevel.current_trio_token(), asyncio.Semaphore(0)
    send, receive = trio.open_memory_channel[T](2)  # an item and END

    def deliver(item: T) -> None:
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(send.send_nowait, item)

    async def read() -> None:
        if isinstance(source, AsyncIterable):
            async for item in source:
                deliver(item)
                await demand.acquire()
        else:
            for item in source:
                deliver(item)
                await demand.acquire()

    reader = asyncio.run_coroutine_threadsafe(read(), loop)
    reader.add_done_callback(lambda _: deliver(END))
    try:
        while (item := await receive.receive()) is not END:
            yield item
            loop.call_soon_threadsafe(demand.release)
        reader.result()
    finally:
        reader.cancel()
