"""Async flows with many steps, for the list of steps and its benchmark."""

import asyncio
import contextlib

import graft
from graft import flow, task


@task
async def poll(number: int) -> int:
    if number == 7:
        raise ValueError("the carrier did not respond")
    return number


@task
async def record(number: int) -> int:
    return number


@task
async def reserve(order: str) -> str:
    return order


@flow
async def track(polls: int) -> None:
    await reserve("A-1042")
    for number in range(polls):
        with contextlib.suppress(ValueError):
            await poll(number)
    await graft.signal("delivered")  # waits


@flow
async def track_in_batches(polls: int) -> None:
    """Make the calls of `track` 30 at a time, which builds a long run sooner."""
    await reserve("A-1042")
    for first in range(0, polls, 30):
        await asyncio.gather(*(poll(number) for number in range(first, first + 30)), return_exceptions=True)
    await graft.signal("delivered")


@flow
async def sync(pages: int, wait: bool = False) -> None:
    for number in range(pages):
        with graft.move_on_after("1h"), contextlib.suppress(ValueError):
            await poll(number)
        if number % 3 == 0:
            await record(number)
    if wait:
        with graft.move_on_after("3d"):
            await graft.signal("synced")  # waits in a sub-flow


@flow
async def account(turn: int = 0) -> None:
    await reserve("A-1042")
    if turn == 0:
        await graft.restart(turn=1)
    await sync(pages=20)
    await sync(pages=2, wait=True)


@flow
async def listen() -> None:
    while True:
        await poll(await graft.signal("number"))
