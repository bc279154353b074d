"""Streams that survive reconnections: watches, paginated reads, and the nursery that runs them.

A background task reads the connection, because a generator must not hold a nursery or cancel scope across `yield`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any, Final

import msgspec
import trio
from attrs import define

from graft.api.run_query import FIELDS, RunPage, RunQuery
from graft.api.runs import EventView, RunSummary
from graft.api.wire import decode_value, unpack
from graft.client.failover import is_transient
from graft.client.link import Link
from graft.errors import ExpressionError, GraftError, Rejected
from graft.plan.codec import frozen as without_lists
from graft.statuses import FINAL
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.utilities.eager_waits import items, put
from graft.utilities.exception_groups import first_error, raise_unwrapped, unwrap_group

BUFFER: Final = 256  # items
POLL_SECONDS: Final = 0.1

type Pump[T] = Callable[[Channel, trio.MemorySendChannel[T]], Awaitable[None]]

FIRST_PAGE: Final = 100  # small, so that reading the start of a long history is cheap
PAGE: Final = 5000
NO_LIMIT: Final = 1 << 62
END: Final = 1  # the cursor after the last page, since runs are numbered from 1


def resumable_stream[T](
    link: Link, nursery: trio.Nursery, pump: Pump[T], progress: Callable[[], int]
) -> AsyncGenerator[T]:
    """Yield the items that `pump(channel, send)` sends, calling it again on a new channel after a transient error.

    The retry deadline starts over whenever `progress()` has changed.
    """

    async def fill(send: trio.MemorySendChannel[T]) -> None:
        while True:
            before = progress()
            try:
                return await link.retry(lambda channel, _: pump(channel, send), streams=True)
            except GraftError as error:
                if not is_transient(error) or progress() == before:
                    raise

    return background_stream(nursery, fill)


async def background_stream[T](
    nursery: trio.Nursery, fill: Callable[[trio.MemorySendChannel[T]], Awaitable[None]]
) -> AsyncGenerator[T]:
    """Run `fill` in `nursery`, and yield the items that it sends. Its first exception is raised to the consumer."""
    send, receive = trio.open_memory_channel[T](BUFFER)
    scope = trio.CancelScope()
    failures: list[Exception] = []

    async def run() -> None:
        with scope:
            async with send:
                try:
                    await fill(send)
                except* Exception as group:  # must not crash the nursery
                    failures.append(first_error(group))

    nursery.start_soon(run)
    try:
        async with aclosing(items(receive)) as received:
            async for item in received:
                yield item  # noqa: ASYNC119 - closed by its caller
        if failures:
            raise failures[0]
    finally:
        scope.cancel()


@asynccontextmanager
async def open_background_nursery() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that is cancelled on exit, and that unwraps the exceptions of its body."""
    try:
        async with trio.open_nursery() as nursery:
            try:
                yield nursery
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        raise_unwrapped(_root_error(group))


def _root_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the group's only exception, or the first if all are GraftErrors, which then share a cause.

    A GraftError takes precedence over a simultaneous cancellation, as it would outside a group.
    """
    ours, others = group.split(GraftError)
    if ours is not None and (others is None or others.split(trio.Cancelled)[1] is None):
        return first_error(ours)
    return unwrap_group(group)


async def poll_while_crowded(channel: Channel, run: pb.GetRequest, read: Callable[[], Awaitable[None]]) -> bool:
    """Keep calling `read` while the channel has no room for a lasting stream. Return whether the run has finished."""
    await channel.ensure_connected()
    while not channel.can_hold_stream():
        async with channel.poll_slots:
            if channel.can_hold_stream():
                break
            summary = await channel.call("Workflows", "Summary", run)  # first, so that `read` misses nothing
            await read()
            if summary.status in FINAL:
                return True
            await trio.sleep(POLL_SECONDS)
    return False


@define
class Watch:
    """A reader of a run's events. `request.after` is its cursor, and `count_failovers` counts the forced failovers."""

    request: pb.WatchRequest
    count_failovers: Callable[[], int]
    _failovers: int | None = None  # when the latest event arrived

    async def pump(self, channel: Channel, send: trio.MemorySendChannel[EventView]) -> None:
        request = self.request

        async def read() -> None:
            query = pb.EventsRequest(run_id=request.run_id, after=request.after, read=request.read)
            async with aclosing(read_events(partial(channel.call, "Workflows", "Events"), query)) as pages:
                async for page in pages:
                    for event in page:
                        await self._deliver(event, send)

        if not await poll_while_crowded(channel, pb.GetRequest(run_id=request.run_id, read=request.read), read):
            async with channel.stream("Workflows", "Watch", request) as replies:
                async for reply in replies:
                    await self._deliver(unpack(EventView, reply), send)
        self._check_history()

    async def _deliver(self, event: EventView, send: trio.MemorySendChannel[EventView]) -> None:
        self._check_history()
        self._failovers = self.count_failovers()
        if event.seq > self.request.after:
            await put(send, event)
            self.request.after = event.seq

    def _check_history(self) -> None:
        """Raise Rejected after a forced failover, which reuses the cursors of the events that it lost."""
        if self._failovers not in (None, self.count_failovers()):
            raise Rejected(
                f"a forced failover may have replaced the events of run {self.request.run_id}",
                reason="history_changed",
                hint="watch it again from the beginning",
            )


def _reading_fields_first(where: Any) -> Any:
    """Return an equivalent expression that a member is sure to reject if it does not know one of the fields.

    Once a member has found a param or a label to be missing, it takes any error for a run that does not match.
    """
    from graft.expressions import free_vars

    try:
        names = free_vars(without_lists(where)).intersection(FIELDS)
    except ExpressionError:
        return where  # The member reports it.
    tables = names.intersection(("params", "labels"))
    if not tables or names == tables:
        return where
    reads = [("compare", ("var", name), (("==", ("var", name)),)) for name in sorted(names - tables)]
    return ("and", *reads, where)


def _list_request(query: RunQuery, read: pb.Read) -> pb.ListRequest:
    return pb.ListRequest(
        prefix=query.prefix,
        name=query.name,
        hooks=query.hooks,
        where=b"" if query.where is None else msgspec.json.encode(_reading_fields_first(query.where)),
        search=query.search,
        live=query.live,
        with_params=query.with_params,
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
    runs, params = [unpack(RunSummary, run) for run in reply.runs], decode_value(reply.params) or {}
    return RunPage(runs, None if reply.below == END else reply.below, params)


async def find_runs(
    fetch: Callable[[pb.ListRequest], Awaitable[pb.ListReply]], query: RunQuery, limit: int | None, read: pb.Read
) -> AsyncGenerator[RunSummary]:
    """Yield matching runs, newest first."""
    request = _list_request(query, read)
    remaining = NO_LIMIT if limit is None else limit
    while remaining > 0 and request.below != END:
        request.limit = min(PAGE, remaining)
        reply = await fetch(request)
        for run in reply.runs:
            yield unpack(RunSummary, run)  # noqa: ASYNC119 - closed by its caller
        remaining -= len(reply.runs)
        request.below = reply.below


async def read_events(
    fetch: Callable[[pb.EventsRequest], Awaitable[pb.EventsReply]], request: pb.EventsRequest
) -> AsyncGenerator[list[EventView]]:
    """Yield pages of events, oldest first."""
    request.limit = FIRST_PAGE
    while True:
        page = (await fetch(request)).events
        events = [unpack(EventView, event) for event in page]
        yield events  # noqa: ASYNC119 - closed by its caller
        if len(page) < request.limit:
            return
        request.after, request.limit = page[-1].seq, PAGE
