"""Memory channel and semaphore operations that skip the checkpoint unless they would block.

Trio's `send` and `receive` yield to the scheduler for every item. That costs more than processing a small item, and it
prevents the consumer from batching its writes.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator

import trio


async def put[T](channel: trio.MemorySendChannel[T], item: T) -> None:
    """Send an item, waiting only if the channel is full."""
    try:
        channel.send_nowait(item)
    except trio.WouldBlock:
        await channel.send(item)


async def take[T](channel: trio.MemoryReceiveChannel[T]) -> T:
    """Receive an item, waiting only if the channel is empty."""
    try:
        return channel.receive_nowait()
    except trio.WouldBlock:
        return await channel.receive()


async def items[T](channel: trio.MemoryReceiveChannel[T]) -> AsyncGenerator[T]:
    """Yield items until all senders have closed."""
    while True:
        try:
            item = await take(channel)
        except trio.EndOfChannel:
            return
        yield item


async def acquire(semaphore: trio.Semaphore) -> None:
    """Acquire a semaphore, waiting only if it is exhausted."""
    try:
        semaphore.acquire_nowait()
    except trio.WouldBlock:
        await semaphore.acquire()


class EagerSemaphore:
    """A semaphore for `async with`, which yields to the scheduler only if it is exhausted."""

    def __init__(self, value: int) -> None:
        self._semaphore = trio.Semaphore(value)

    async def __aenter__(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        await acquire(self._semaphore)

    async def __aexit__(self, *exception: object) -> None:
        self._semaphore.release()
