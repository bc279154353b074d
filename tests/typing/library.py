"""Static typing contract for running flows from Python, checked but never run."""

from pathlib import Path
from typing import Any, assert_type

import graft


async def handles() -> None:
    run = assert_type(graft.start(Path("flow.toml"), {"count": 1}, id="a"), graft.Run[Any])
    assert_type([event.what for event in run.events()], list[str])
    same = assert_type(await graft.aget_run(run.id), graft.AsyncRun[Any])
    assert_type(await same.status(), str)
    graft.run(3)  # type: ignore[call-overload]
