"""Static typing contract for running flows from Python, checked but never run."""

from pathlib import Path
from typing import Any, assert_type

import graft


async def handles() -> None:
    run = assert_type(graft.start(Path("flow.toml"), {"count": 1}, id="a"), graft.Run[Any])
    assert_type([event.what for event in run.events()], list[str])
    same = assert_type(await graft.aget_run(run.id), graft.AsyncRun[Any])
    assert_type(await same.status(), str)
    assert_type(graft.get_run(alias="a").state(), graft.PublishedState)
    assert_type(run.state(returns=Path), Path)
    assert_type(await same.state(after=1, returns=dict[str, int]), dict[str, int])
    assert_type(run.request("a"), Any)
    assert_type(await same.request("a", 1, returns=list[Path]), list[Path])
    assert_type(graft.request_with_start("flow", "a", alias="b", returns=int), int)
    assert_type(await graft.arequest_with_start("flow", "a", id="b", data="c"), Any)
    run.request("a", returns=int | None)
    graft.run(3)  # type: ignore[call-overload]
