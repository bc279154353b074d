"""Flows for `test_views.py`, which copies this file. The comments mark the lines that it expects."""

import asyncio
from pathlib import Path

import graft
from graft import approval, flow, shell, signal, task


@task
def quote(vendor):
    return len(vendor)


@task
def reserve():
    return "hold"


@task
def release():
    pass


@task(effect="once")
def ship():
    pass


@task
def charge(card):
    print("charging", card)
    if card == "bad" and not Path("fixed").exists():
        raise ValueError(f"{card} declined")
    return card


@flow
async def child(vendor):
    return await quote(vendor)


@flow
def dag(vendors: list[str]):
    return quote.map(vendors)


@flow
async def order(card: str = "good", undo: bool = False):
    with graft.move_on_after("1h"):
        async with graft.open_nursery() as nursery:  # nursery
            nursery.start_soon(quote, "a")
            nursery.start_soon(quote, "b")
    await (reserve().undo(release) if undo else reserve())
    try:
        await charge(card="bad")  # caught
    except ValueError:
        await asyncio.gather(child("c"), dag(["d", "e"]))
    try:
        return await charge(card)  # uncaught
    finally:
        await ship()


@flow
async def waits():
    with graft.fail_after("3d"):
        async with graft.open_nursery() as nursery:
            nursery.start_soon(ask)
            await signal("card")  # signal


async def ask():
    await approval("Ship?", name="gate")  # approval


@flow
async def brief():
    with graft.move_on_after("500ms") as scope:
        await signal("card")
    return scope.cancelled_caught


@flow
async def fickle():
    await quote("b" if Path("fixed").exists() else "a")  # noqa: ASYNC240 - it is meant to diverge
    await signal("card")


@flow
async def endless(turn: int = 0):
    await quote("a")
    if turn == 0:
        await graft.restart(turn=1)
    await signal("card")


@flow
async def either(kind: str):
    await (shell("true", name="work") if kind == "shell" else approval("Go?", name="work"))


@flow
def outer():
    return either.map(["shell", "approval"])


@flow
async def many(count: int):
    await quote.map(["a"] * count)
    await signal("card")
