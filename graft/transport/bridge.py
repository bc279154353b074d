"""Calls and queues between Trio and asyncio within one thread.

trio-asyncio's stream adapters cost a task and several loop iterations per item. These queues cost an append, plus a
wake-up if the consumer is waiting.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextvars import Context
from typing import Any, Generic, TypeVar

import trio

from graft.observability.correlation import request_id

Item = TypeVar("Item")

QUEUE_CAPACITY = 64


def unwrap(error: BaseException) -> BaseException:
    """Unwrap exception groups that contain a single exception."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    return error


class Bridge:
    """A runner of Trio functions on behalf of asyncio tasks. `context` must not contain an asyncio loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, nursery: trio.Nursery, context: Context) -> None:
        self._loop, self._nursery, self._context = loop, nursery, context

    def start(self, function: Callable[..., Awaitable[Any]], *arguments: Any) -> asyncio.Future[Any]:
        """Start `function` and return an asyncio future for its result. Cancelling the future cancels the function."""
        future = self._loop.create_future()
        scope = trio.CancelScope()
        future.add_done_callback(lambda done: scope.cancel() if done.cancelled() else None)
        # In the loop's context, the function would detect asyncio as the running library.
        context = self._context.copy()
        context.run(request_id.set, request_id.get())
        context.run(self._nursery.start_soon, self._run, future, scope, function, arguments)
        return future

    async def _run(
        self,
        future: asyncio.Future[Any],
        scope: trio.CancelScope,
        function: Callable[..., Awaitable[Any]],
        arguments: tuple[Any, ...],
    ) -> None:
        try:
            with scope:
                result = await function(*arguments)
                if not future.done():
                    future.set_result(result)
        except Exception as error:
            if not future.done():
                future.set_exception(unwrap(error))
        finally:
            if not future.done():
                future.cancel()


class ToAsyncio(Generic[Item]):
    """A bounded queue from Trio to asyncio, consumed in batches."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._items: list[Item] = []
        self._closed = False
        self._receiver: asyncio.Future[None] | None = None
        self._not_full = trio.Event()

    async def put(self, item: Item) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        while len(self._items) >= QUEUE_CAPACITY:
            if self._not_full.is_set():  # otherwise other producers may be waiting on it
                self._not_full = trio.Event()
            await self._not_full.wait()
        self._items.append(item)
        self._wake()

    def close(self) -> None:
        self._closed = True
        self._wake()

    def _wake(self) -> None:
        if self._receiver is not None and not self._receiver.done():
            self._receiver.set_result(None)

    async def get_batch(self) -> list[Item]:
        """Wait for items and return all of them. An empty list means that the queue is closed."""
        while not self._items and not self._closed:
            self._receiver = self._loop.create_future()
            await self._receiver
        batch, self._items = self._items, []
        self._not_full.set()
        return batch


class ToTrio(Generic[Item]):
    """A bounded queue from asyncio to Trio, consumed by async iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._items: deque[Item] = deque()
        self._closed = False
        self._error: BaseException | None = None
        self._putter: asyncio.Future[None] | None = None
        self._not_empty = trio.Event()

    async def put(self, item: Item) -> None:
        while len(self._items) >= QUEUE_CAPACITY:
            self._putter = self._loop.create_future()
            await self._putter
        self._items.append(item)
        self._not_empty.set()

    def close(self, error: BaseException | None = None) -> None:
        """Close the queue. Once it is drained, iteration stops or raises `error`."""
        if not self._closed:
            self._closed, self._error = True, error
            self._not_empty.set()

    def __aiter__(self) -> ToTrio[Item]:
        return self

    async def __anext__(self) -> Item:
        await trio.lowlevel.checkpoint_if_cancelled()
        while not self._items:
            if self._closed:
                if self._error is not None:
                    raise self._error
                raise StopAsyncIteration
            self._not_empty = trio.Event()
            await self._not_empty.wait()
        item = self._items.popleft()
        if self._putter is not None and not self._putter.done():
            self._putter.set_result(None)
        return item
