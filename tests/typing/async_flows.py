"""Static typing contract for async flows, checked by mypy and pyright but never run."""

from __future__ import annotations

import asyncio
from datetime import datetime
from typing import Any, assert_type

import graft
from graft import flow, shell, signal, task
from tests.typing.flows import Charge, Price, charge, fulfil, quote, refund


@task
def count(text: str) -> int:
    return len(text)


@flow
async def child(text: str) -> int:
    return await count(text)


@flow(timeout="1h")
async def steps(texts: list[str], by_name: dict[str, str]) -> str:
    assert_type(await quote({}), Price)
    assert_type(await charge(3, timeout="5s").undo(refund), Charge)
    assert_type(await count.map(texts, max_parallel=2), list[int])
    assert_type(await count.map(by_name), dict[str, int])
    assert_type(await child("a"), int)
    assert_type(await child.map(texts), list[int])
    assert_type(await child.map(by_name), dict[str, int])
    assert_type(await fulfil("a", []), Any)
    assert_type(await signal("paid"), Any)
    assert_type(await signal("paid", returns=list[int], timeout="1h"), list[int])
    assert_type(await signal("paid", returns=int, timeout="1h", on_timeout="skip"), Any)
    await signal("paid", returns="int")
    await signal("paid", returns=int | None)
    mistyped: str = await count("a")  # type: ignore[assignment]
    await shell("echo", env={"A": mistyped})
    return mistyped


@flow
async def concurrency() -> None:
    # mypy infers `Any` for these, and pyright `int`.
    length, paid = await asyncio.gather(count("a"), charge(3))
    length.upper()  # pyright: ignore[reportAttributeAccessIssue]
    paid["id"].upper()
    (await asyncio.wait_for(child("a"), 3)).upper()  # pyright: ignore[reportAttributeAccessIssue]
    assert_type(asyncio.create_task(count("a")), asyncio.Task[int])
    async with asyncio.TaskGroup() as group:
        assert_type(group.create_task(child("a")), asyncio.Task[int])

    async def branch(text: str) -> None: ...

    with graft.move_on_after("30s") as scope:
        async with graft.open_nursery() as nursery:
            nursery.start_soon(count, "a")
            nursery.start_soon(child, "a")
            nursery.start_soon(branch, "a")
            nursery.start_soon(branch, 3)  # type: ignore[arg-type]
    assert_type(scope.cancelled_caught, bool)
    assert_type(graft.now(), datetime)


async def callers() -> None:
    assert_type(graft.run(child, {"text": "a"}), int)
    assert_type(await graft.arun(steps), str)
    assert_type(graft.start(child, {"text": "a"}, id="a").result(), int)
    assert_type(await graft.astart(steps), graft.AsyncRun[str])
    handle: graft.Run = graft.start(child)
    assert_type(handle.result(), Any)
    assert_type(graft.run(fulfil), Any)
    assert_type(graft.run("flow.toml"), Any)
