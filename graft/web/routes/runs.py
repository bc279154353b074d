"""Routes that list, search and delete runs."""

from __future__ import annotations

import heapq
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Annotated

from attrs import asdict, evolve, frozen
from msgspec import Meta

from graft.api.protocol import RunReader, Service
from graft.api.run_query import IS_PARKED, RunPage, RunQuery, combine_filters, comparison, ran_on_filter
from graft.errors import UnknownRun, UsageError
from graft.platform.wall_clock import now_ms
from graft.statuses import FINAL
from graft.use_cases.explanations.run_filter import (
    RunOrder,
    parse_filter,
    queue_and_error_filter,
    sort_key,
    time_range_filter,
)
from graft.web.records import Cursor, Limit, RunRow, RunStatus, decode_cursor, encode_cursor, run_row
from graft.web.routing import Route

MAX_FILTER_CHARS = 4096
MAX_SORTED = 5000  # runs
SORT_SECONDS = 10.0
MAX_TIMESTAMP = 253_402_300_799_999  # the end of the year 9999

Timestamp = Annotated[
    int, Meta(ge=0, le=MAX_TIMESTAMP, description="A bound on the start time, as Unix time in milliseconds.")
]
FlowName = Annotated[str, Meta(description="The name of the flow.")]
Where = Annotated[str, Meta(max_length=MAX_FILTER_CHARS, description="As in `graft runs --where`.")]
Search = Annotated[str, Meta(max_length=MAX_FILTER_CHARS, description="Words that must occur in the run.")]
Prefix = Annotated[str, Meta(description="A prefix of the run id.")]
Hooks = Annotated[bool, Meta(description="Include hook runs.")]
Queue = Annotated[str, Meta(min_length=1, description="The queue of an enqueued task. A flow's run is in none.")]
ErrorType = Annotated[
    str,
    Meta(min_length=1, max_length=MAX_FILTER_CHARS, description="The type of the error, such as `python.KeyError`."),
]
TenantName = Annotated[str, Meta(min_length=1, max_length=MAX_FILTER_CHARS, description="The tenant of the run.")]
RanOn = Annotated[str, Meta(min_length=1, max_length=MAX_FILTER_CHARS, description="The release of one of its steps.")]
RunNumber = Annotated[int, Meta(ge=1, le=1 << 62)]  # in a cursor


@frozen(kw_only=True)
class ListedRun(RunRow):
    """A run in a list. `params` has up to 20 of its params as text of up to 80 characters, and never a secret one.

    A Django task also has the entry `call.arguments`, with the arguments that it was enqueued with.
    """

    params: dict[str, str]


@frozen
class RunList:
    """A page of runs. A slow search may return a short or empty page; only a null `next_cursor` marks the end.

    Attributes:
        sorted_among: Null, unless `sort` stopped before the oldest run. Then only this many of the newest matches
            are listed, and a narrower filter reaches the others.
    """

    items: list[ListedRun]
    next_cursor: str | None
    sorted_among: int | None = None


@frozen(kw_only=True)
class RunFilters:
    """Conditions that a run must all meet. The time range includes `since` and excludes `until`."""

    name: FlowName = ""
    status: RunStatus | None = None
    where: Where = ""
    search: Search = ""
    prefix: Prefix = ""
    hooks: Hooks = False
    since: Timestamp | None = None
    until: Timestamp | None = None
    queue: Queue | None = None
    error_type: ErrorType | None = None
    tenant: TenantName | None = None
    ran_on: RanOn | None = None

    def query(self) -> RunQuery:
        """Convert the filters to a query. Raises UsageError."""
        condition = time_range_filter(self.since, self.until)
        queues = () if self.queue is None else (self.queue,)
        error_types = () if self.error_type is None else (self.error_type,)
        condition = combine_filters(condition, queue_and_error_filter(queues, error_types))
        if self.tenant is not None:
            condition = combine_filters(condition, comparison("tenant", "==", self.tenant))
        if self.where.strip():
            condition = combine_filters(condition, parse_filter(self.where))
        if self.status is not None:
            condition = combine_filters(comparison("status", "==", self.status), condition)
        condition = combine_filters(condition, ran_on_filter(self.ran_on))
        is_live = self.status is not None and self.status not in FINAL
        return RunQuery(self.prefix, self.name, self.hooks, condition, self.search.strip(), is_live)


@contextmanager
def naming_parameters() -> Iterator[None]:
    """Make the errors of a query name the request's parameters instead of the options of `graft runs`."""
    try:
        yield
    except UsageError as error:
        message = error.message.replace("--where", "where", 1).replace("--search", "search", 1)
        raise UsageError(message, hint=error.hint) from None


async def list_runs(
    reader: RunReader,
    filters: RunFilters,
    live: Annotated[bool, Meta(description="Match only unfinished runs.")] = False,
    parked: Annotated[bool | None, Meta(description="Match only parked runs, or if false only the others.")] = None,
    sort: RunOrder = "newest",
    limit: Limit = 50,
    cursor: Cursor = "",
) -> RunList:
    """List or search runs. The time range includes `since` and excludes `until`."""
    with naming_parameters():
        query = filters.query()
        query = evolve(query, live=query.live or live, with_params=True)
        if parked:
            query = evolve(query, where=combine_filters(IS_PARKED, query.where), live=True)
        elif parked is False:
            query = evolve(query, where=combine_filters(("unary", "not", IS_PARKED), query.where))
        if sort != "newest":
            return await _sorted_page(reader, query, sort, limit, cursor)
        page = await reader.find_page(query, limit, decode_cursor(cursor, RunNumber))
        return RunList(_rows(page), encode_cursor(page.below))


async def _sorted_page(reader: RunReader, query: RunQuery, order: RunOrder, limit: int, cursor: str) -> RunList:
    """Sort the newest matches, and return those after the cursor."""
    after, deadline = decode_cursor(cursor, tuple[int, str]), time.monotonic() + SORT_SECONDS
    page = await reader.find_page(query, MAX_SORTED)
    runs, params = list(page.runs), dict(page.params)
    while page.below is not None and len(runs) < MAX_SORTED and time.monotonic() < deadline:
        page = await reader.find_page(query, MAX_SORTED - len(runs), page.below)
        runs += page.runs
        params |= page.params
    key = partial(sort_key, order, now_ms())
    first = heapq.nsmallest(limit + 1, (run for run in runs if after is None or key(run) > after), key=key)
    next_cursor = encode_cursor(key(first[limit - 1]) if len(first) > limit else None)
    return RunList(_rows(RunPage(first[:limit], None, params)), next_cursor, None if page.below is None else len(runs))


def _rows(page: RunPage) -> list[ListedRun]:
    return [
        ListedRun(**asdict(run_row(run), recurse=False), params=page.params.get(run.run_id, {})) for run in page.runs
    ]


async def delete_run(service: Service, run_id: str, reason: str = "") -> None:
    """Delete a finished run with its history and data."""
    if not await service.remove([run_id], reason):
        raise UnknownRun(f"there is no run {run_id[:80]}")


ROUTES = (
    Route("GET", "/runs", list_runs, "Workflows/List"),
    Route("DELETE", "/runs/{run_id}", delete_run, "Workflows/Remove"),
)
