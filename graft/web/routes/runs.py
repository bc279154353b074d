"""Routes that list, search and delete runs."""

from __future__ import annotations

from typing import Annotated

from attrs import frozen
from msgspec import Meta

from graft.api.protocol import RunReader, Service
from graft.api.run_query import RunQuery
from graft.app.analysis.run_filter import combine_filters, parse_filter
from graft.errors import UnknownRun, UsageError
from graft.statuses import FINAL
from graft.web.records import Cursor, Limit, RunRow, RunStatus, decode_cursor, encode_cursor, run_row
from graft.web.routing import Route

MAX_FILTER_CHARS = 4096


@frozen
class RunList:
    """A page of runs. A slow search may return a short or empty page; only a null `next_cursor` marks the end."""

    items: list[RunRow]
    next_cursor: str | None


async def list_runs(
    reader: RunReader,
    name: Annotated[str, Meta(description="The name of the flow.")] = "",
    status: RunStatus | None = None,
    where: Annotated[str, Meta(max_length=MAX_FILTER_CHARS, description="As in `graft runs --where`.")] = "",
    search: Annotated[str, Meta(max_length=MAX_FILTER_CHARS, description="Words that must occur in the run.")] = "",
    prefix: Annotated[str, Meta(description="A prefix of the run id.")] = "",
    live: Annotated[bool, Meta(description="Match only unfinished runs.")] = False,
    hooks: Annotated[bool, Meta(description="Include hook runs.")] = False,
    limit: Limit = 50,
    cursor: Cursor = "",
) -> RunList:
    """List or search runs, newest first."""
    below = decode_cursor(cursor, Annotated[int, Meta(ge=1, le=1 << 62)])
    try:
        condition = parse_filter(where) if where.strip() else None
        if status is not None:
            condition = combine_filters(parse_filter(f"status == '{status}'"), condition)
            live = live or status not in FINAL
        page = await reader.find_page(RunQuery(prefix, name, hooks, condition, search.strip(), live), limit, below)
    except UsageError as error:  # its message names the option of `graft runs`
        message = error.message.replace("--where", "where", 1).replace("--search", "search", 1)
        raise UsageError(message, hint=error.hint) from None
    return RunList([run_row(run) for run in page.runs], encode_cursor(page.below))


async def delete_run(service: Service, run_id: str, reason: str = "") -> None:
    """Delete a finished run with its history and data."""
    if not await service.remove([run_id], reason):
        raise UnknownRun(f"there is no run {run_id[:80]}")


ROUTES = (
    Route("GET", "/runs", list_runs, "Workflows/List"),
    Route("DELETE", "/runs/{run_id}", delete_run, "Workflows/Remove"),
)
