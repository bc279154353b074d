"""Channel operations that checkpoint only when they block."""

from __future__ import annotations

from contextlib import aclosing

import pytest
import trio

from graft.utilities.eager_waits import acquire, items, put, take


async def test_ready_operations_do_not_checkpoint() -> None:
    send, receive = trio.open_memory_channel[int](10)
    ran: list[str] = []

    async def other() -> None:
        ran.append("other")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        for n in range(10):
            await put(send, n)
        assert [await take(receive) for _ in range(10)] == list(range(10))
        capacity = trio.Semaphore(3)
        for _ in range(3):
            await acquire(capacity)
        assert ran == []
    assert ran == ["other"]


async def test_operations_block_when_full_or_empty() -> None:
    send, receive = trio.open_memory_channel[int](2)
    capacity = trio.Semaphore(0)

    async def feed() -> None:
        async with send:
            for n in range(100):
                await put(send, n)
        capacity.release()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(feed)
        async with aclosing(items(receive)) as received:
            assert [item async for item in received] == list(range(100))
        await acquire(capacity)


async def test_cancellation_loses_no_items() -> None:
    send, receive = trio.open_memory_channel[int](1)
    with trio.move_on_after(0.01) as waiting:
        await take(receive)
    assert waiting.cancelled_caught
    await put(send, 1)
    with trio.move_on_after(0.01) as full:
        await put(send, 2)
    assert full.cancelled_caught
    assert await take(receive) == 1
    send.close()
    with pytest.raises(trio.EndOfChannel):
        await take(receive)
