"""Static typing contract for timeouts, checked but never run."""

from datetime import datetime, timedelta
from typing import assert_type

import graft


def blocking(run: graft.Run[int], limit: float | str | timedelta | None, deadline: datetime) -> None:
    assert_type(run.result(limit), int)
    assert_type(run.state(after=1, timeout=limit), graft.PublishedState)
    assert_type(run.request("a", timeout=limit, returns=str), str)
    assert_type(graft.request_with_start("flow", "a", id="b", timeout=limit, returns=str), str)
    run.result(deadline)  # type: ignore[arg-type]


async def awaited(run: graft.AsyncRun[int], limit: float | str | timedelta | None, deadline: datetime) -> None:
    assert_type(await run.result(limit), int)
    assert_type(await run.state(after=1, timeout=limit), graft.PublishedState)
    assert_type(await run.request("a", timeout=limit, returns=str), str)
    assert_type(await graft.arequest_with_start("flow", "a", id="b", timeout=limit, returns=str), str)
    await run.result(deadline)  # type: ignore[arg-type]


async def long_polls(address: str, limit: float | str | timedelta) -> None:
    async with graft.Client(address, patience_seconds=limit, call_seconds=limit) as client:
        await client.wait_many(["a"], limit)
        await client.published("a", wait_seconds=limit)
        await client.reply("a", "b", limit)
        await client.stream_page("a", wait_seconds=limit)
