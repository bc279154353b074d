"""Routes that page, search, follow and download the logs of a run."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated, Final, Literal

import trio
from msgspec import Meta
from starlette.responses import Response

from graft.api.protocol import RunReader
from graft.api.runs import is_in_step
from graft.errors import UsageError
from graft.statuses import FINAL
from graft.use_cases.explanations.inspection.logs import START, read_log_page, search_logs
from graft.use_cases.explanations.inspection.records import LogMatches, LogPage
from graft.use_cases.explanations.inspection.tree import read_shape
from graft.web.live import EVENT_STREAM, Update, event_stream, message
from graft.web.records import Cursor, Limit
from graft.web.responses import BINARY, download
from graft.web.routes.inspection import StepPath
from graft.web.routing import Call, Route

CHUNK_BYTES: Final = 64 << 10

Before = Annotated[str, Meta(description="The `before` cursor of a page, or the cursor of a search result.")]
After = Annotated[str, Meta(description="The `after` cursor of a page, the cursor of a search result, or `start`.")]
Text = Annotated[str, Meta(max_length=1000, description="The literal text to find, in any case.")]
Level = Literal["info", "warning", "error"]


async def _has_descendants(reader: RunReader, run_id: str, path: str) -> bool:
    return await read_shape(reader, run_id, path) != "step"


async def get_logs(
    reader: RunReader, run_id: str, path: StepPath = "", before: Before = "", after: After = "", limit: Limit = 500
) -> LogPage:
    """Return a page of the log of a run or a step. Without a cursor, it is the last page."""
    nested = await _has_descendants(reader, run_id, path)
    return await read_log_page(reader, run_id, path, before=before, after=after, limit=limit, nested=nested)


async def find_log_lines(
    reader: RunReader,
    run_id: str,
    q: Text = "",
    level: Level | None = None,
    path: StepPath = "",
    cursor: Cursor = "",
    limit: Limit = 100,
) -> LogMatches:
    """Search the complete log of a run or a step for text, for lines of `level` or a higher one, or for both."""
    if not q and level is None:
        raise UsageError("nothing to search for", hint="pass `q`, `level` or both")
    nested = await _has_descendants(reader, run_id, path)
    return await search_logs(reader, run_id, path, q, cursor, limit, nested=nested, level=level or "")


async def stream_logs(call: Call, run_id: str, path: StepPath = "", after: After = START) -> Response:
    """Stream the log of a run or a step as `lines` events. `end` follows when the run has finished."""
    async with call.backend.reading(call.caller) as reader:
        nested = await _has_descendants(reader, run_id, path)

    async def poll(reader: RunReader, cursor: str) -> Update:
        is_finished = (await reader.summary(run_id)).status in FINAL  # before the read, so that no line is missed
        page = await read_log_page(reader, run_id, path, after=cursor, nested=nested)
        return Update(page.after, message("lines", page.after, page), page.has_more, is_finished and not page.has_more)

    return event_stream(call, poll, lambda cursor: ("logs", run_id, path, cursor), after or START)


async def download_logs(reader: RunReader, run_id: str, path: StepPath = "") -> Response:
    """Download the complete log of a run or a step, as lines of `TIME PATH ATTEMPT STREAM TEXT`."""
    return download(_log_text(reader, run_id, path), f"{run_id}-{path}.log" if path else f"{run_id}.log")


async def _log_text(reader: RunReader, run_id: str, path: str) -> AsyncGenerator[bytes]:
    chunk = bytearray()

    def report_lost(member: str, reason: str) -> None:
        chunk.extend(f"graft: the latest lines of {member} may be missing: {reason}\n".encode())

    only = None if await _has_descendants(reader, run_id, path) else path
    async with aclosing(reader.logs(run_id, only, lost=report_lost)) as lines:
        async for line in lines:
            if line.path and not is_in_step(line.path, path):  # warnings about the archive have no path
                continue
            chunk += (
                f"{line.time} {line.path} {line.attempt} {line.stream}{'+' * line.continues} {line.text}\n".encode()
            )
            if len(chunk) >= CHUNK_BYTES:
                data, chunk = bytes(chunk), bytearray()
                yield data  # noqa: ASYNC119 - closed by its caller
                await trio.lowlevel.checkpoint()
    yield bytes(chunk)


ROUTES = (
    Route("GET", "/runs/{run_id}/logs", get_logs, "Workflows/SliceLogs"),
    Route("GET", "/runs/{run_id}/logs/search", find_log_lines, "Workflows/SliceLogs"),
    Route("GET", "/runs/{run_id}/logs/stream", stream_logs, "Workflows/Logs", media_type=EVENT_STREAM, schema=LogPage),
    Route("GET", "/runs/{run_id}/logs/download", download_logs, "Workflows/Logs", media_type=BINARY),
)
