"""Reading the end of a step's log. This does not import Trio, which read-only commands avoid."""

from __future__ import annotations

from collections import deque
from contextlib import aclosing, suppress
from typing import TYPE_CHECKING

from graft.api.json_records import walk_steps
from graft.api.logs import TRACEBACK_NOTE
from graft.api.timestamps import iso
from graft.errors import GraftError

if TYPE_CHECKING:
    from graft.api.logs import LogLine
    from graft.api.protocol import RunReader
    from graft.api.runs import RunView
    from graft.plan import ErrorRecord

GROUP_LINES = 2000  # lines per step in a log group


async def last_lines(
    engine: RunReader, run_id: str, path: str | None, limit: int, *, since: str = ""
) -> tuple[list[LogLine], int]:
    """Return the last `limit` lines of a step or run, and the total line count. Read errors are ignored."""
    last: deque[LogLine] = deque(maxlen=limit)
    total = 0
    with suppress(GraftError, OSError):
        async with aclosing(engine.logs(run_id, path)) as lines:
            async for line in lines:
                if line.time >= since:
                    total += 1
                    last.append(line)
    return list(last), total


async def failed_attempt_tail(source: RunReader, view: RunView, error: ErrorRecord, limit: int) -> list[str]:
    """Return the log tail of a failed attempt in the current generation. Very long lines are truncated."""
    step = next((step for step in walk_steps(view.steps) if step.path == error.node), None)
    if step is None:
        return []
    since = iso(step.started_at) or ""
    last: deque[str] = deque(maxlen=limit)
    async with aclosing(source.logs(view.run_id, error.node)) as lines:
        async for line in lines:
            if line.attempt == error.attempt and line.time >= since and not line.continues:
                if line.stream == "graft" and line.text == TRACEBACK_NOTE:  # the error shows the frames itself
                    break
                last.append(line.text)
    return list(last)
