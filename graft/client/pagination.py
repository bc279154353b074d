"""Paginated reads of runs and events."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

import msgspec

from graft.api.run_query import RunPage, RunQuery
from graft.api.runs import EventView, RunSummary
from graft.api.wire import unpack
from graft.errors import UsageError
from graft.transport.proto import graft_pb2 as pb

FIRST_PAGE: Final = 100  # small, so that reading the start of a long history is cheap
PAGE: Final = 5000
NO_LIMIT: Final = 1 << 62
END: Final = 1  # the cursor after the last page, since runs are numbered from 1


def _list_request(query: RunQuery, read: pb.Read) -> pb.ListRequest:
    return pb.ListRequest(
        prefix=query.prefix,
        name=query.name,
        hooks=query.hooks,
        where=b"" if query.where is None else msgspec.json.encode(query.where),
        search=query.search,
        live=query.live,
        read=read,
    )


async def find_page(
    fetch: Callable[[pb.ListRequest], Awaitable[pb.ListReply]],
    query: RunQuery,
    limit: int,
    below: int | None,
    read: pb.Read,
) -> RunPage:
    request = _list_request(query, read)
    request.limit, request.below = limit, below or 0
    reply = await fetch(request)
    if not reply.below:
        raise UsageError("the connected member does not support cursors", hint="it runs an older version of Graft")
    return RunPage([unpack(RunSummary, run) for run in reply.runs], None if reply.below == END else reply.below)


async def find_runs(
    fetch: Callable[[pb.ListRequest], Awaitable[pb.ListReply]], query: RunQuery, limit: int | None, read: pb.Read
) -> AsyncGenerator[RunSummary, None]:
    """Yield matching runs, newest first. Older members return no cursor, so the last run's id is sent too."""
    request = _list_request(query, read)
    remaining = NO_LIMIT if limit is None else limit
    while remaining > 0 and request.below != END:
        request.limit = min(PAGE, remaining)
        reply = await fetch(request)
        if query.is_search and not reply.below:
            raise UsageError(
                "the connected member does not support searching", hint="it runs an older version of Graft"
            )
        for run in reply.runs:
            yield unpack(RunSummary, run)  # noqa: ASYNC119 - closed by its caller
        remaining -= len(reply.runs)
        request.below = reply.below or (END if len(reply.runs) < request.limit else 0)
        request.before = reply.runs[-1].run_id if reply.runs else ""


async def read_events(
    fetch: Callable[[pb.EventsRequest], Awaitable[pb.EventsReply]], request: pb.EventsRequest
) -> AsyncGenerator[list[EventView], None]:
    """Yield pages of events, oldest first. Older members ignore `path`, so it is also applied here."""
    request.limit = FIRST_PAGE
    while True:
        page = (await fetch(request)).events
        events = [unpack(EventView, event) for event in page if request.path in ("", event.path)]
        yield events  # noqa: ASYNC119 - closed by its caller
        if len(page) < request.limit:
            return
        request.after, request.limit = page[-1].seq, PAGE
