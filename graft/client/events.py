"""The history of a run, page by page."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from graft.api.runs import EventView
from graft.api.wire import unpack
from graft.transport.proto import graft_pb2 as pb

FIRST_PAGE: Final = 100  # so that the beginning of a long history costs what a short one costs
PAGE: Final = 5000


async def read_events(
    ask: Callable[[pb.EventsRequest], Awaitable[pb.EventsReply]], request: pb.EventsRequest
) -> AsyncGenerator[list[EventView], None]:
    """The oldest first. A member of an older version ignores `path`, and sends the events of all steps."""
    request.limit = FIRST_PAGE
    while True:
        page = (await ask(request)).events
        wanted = [unpack(EventView, each) for each in page if request.path in ("", each.path)]
        yield wanted  # noqa: ASYNC119 - closed by its caller
        if len(page) < request.limit:
            return
        request.after, request.limit = page[-1].seq, PAGE
