"""Streaming and querying of a run's logs across all members, each of which stores only the attempts that it ran.

Each member gets a separate link with a short timeout, so that an unreachable one does not delay the rest. The
lines of unreachable and removed members come from the archive, which any member can serve.
"""

from __future__ import annotations

import copy
import heapq
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Final

import trio
from attrs import define, evolve

from graft.api.inspection import LogQuery, LogSlice
from graft.api.logs import LogLine
from graft.api.protocol import OnMemberLost
from graft.api.wire import pack, unpack
from graft.client.failover import is_transient
from graft.client.link import Link
from graft.client.streams import Pump, background_stream, poll_while_crowded, resumable_stream
from graft.errors import GraftError, NoQuorum
from graft.transport.channel import Channel
from graft.transport.proto import graft_pb2 as pb
from graft.utilities.eager_waits import put

POLL_SECONDS: Final = 2.0  # how often to check for new or recovered members while following
MIN_FILES: Final = 4  # that a query may read on each member


@define(eq=False)
class MemberLogs:
    """The log stream of one member."""

    name: str
    is_live: bool
    pump: Pump[LogLine]
    is_lost: bool = False


Delivered = dict[tuple[str, str], int]
"""The number of lines delivered so far, by member and step."""

Members = Callable[[], Awaitable[Mapping[str, bool]]]
"""A function that returns whether each member is up."""

LinkTo = Callable[[str], Link]
"""A function that returns the link to a member, given its name."""


class LogMerger:
    """A reader for the logs of a run or a step."""

    def __init__(
        self,
        request: pb.LogsRequest,
        members: Members,
        link_to: LinkTo,
        nursery: trio.Nursery,
        lost: OnMemberLost,
    ) -> None:
        self._request, self._list_members, self._link_to = request, members, link_to
        self._nursery, self._lost = nursery, lost
        self._members: dict[str, MemberLogs] = {}
        self._delivered: Delivered = {}
        self._failure: GraftError | None = None  # from an unreachable member

    async def _refresh(self) -> None:
        """Refresh the list of members."""
        for name, is_live in (await self._list_members()).items():
            pump = log_pump(self._request, name, self._delivered)
            member = self._members.setdefault(name, MemberLogs(name, is_live, pump))
            member.is_live = is_live
            if not is_live:
                self._mark_lost(member, "it is down")

    def _mark_lost(self, member: MemberLogs, reason: str) -> None:
        if not member.is_lost:
            member.is_lost = True
            self._lost(member.name, reason)

    async def read(self) -> AsyncGenerator[LogLine]:
        """Yield the existing lines in time order. Raises the last error if no member responds."""
        await self._refresh()
        up = [member for member in self._members.values() if member.is_live]
        async with AsyncExitStack() as stack:
            streams = [await stack.enter_async_context(aclosing(self._lines(member))) for member in up]
            streams.append(await stack.enter_async_context(aclosing(self._archived())))  # starts after the others
            async with aclosing(_merge_by_time(streams)) as lines:
                async for line in lines:
                    yield line  # noqa: ASYNC119 - closed by its caller
        if self._failure is not None and all(member.is_lost for member in up):
            raise self._failure

    async def _lines(self, member: MemberLogs, *, is_archive: bool = False) -> AsyncGenerator[LogLine]:
        """Yield one member's lines until they end or the member becomes unreachable."""
        link = self._link_to(member.name)
        try:
            async with aclosing(resumable_stream(link, self._nursery, member.pump, lambda: 0)) as lines:
                async for line in lines:
                    member.is_lost = False
                    yield line  # noqa: ASYNC119 - closed by its caller
        except GraftError as error:
            if not is_transient(error):
                raise
            if not isinstance(self._failure, NoQuorum):  # keep the more informative error
                self._failure = error
            member.is_lost |= is_archive  # only its own stream reports a member as lost
            self._mark_lost(member, error.message)
        else:
            member.is_lost = False

    async def _archived(self) -> AsyncGenerator[LogLine]:
        """Yield the undelivered archived lines of all members except those that are responding."""
        up = [member for member in self._members.values() if member.is_live and not member.is_lost]
        request = pb.LogsRequest(archived_except=[member.name for member in up])
        request.MergeFrom(self._request)
        request.follow = False
        for member in up:
            source = MemberLogs(member.name, member.is_live, log_pump(request, member.name, self._delivered))
            async with aclosing(self._lines(source, is_archive=True)) as lines:
                async for line in lines:
                    yield line  # noqa: ASYNC119 - closed by its caller
            if not source.is_lost:
                return

    async def _send_archived(self, send: trio.MemorySendChannel[LogLine]) -> None:
        async with aclosing(self._archived()) as lines:
            async for line in lines:
                await put(send, line)

    def follow(self) -> AsyncGenerator[LogLine]:
        """Yield new lines until the run finishes, including those of members that join or recover."""
        return background_stream(self._nursery, self._follow)

    async def _follow(self, send: trio.MemorySendChannel[LogLine]) -> None:
        """Forward lines until one member reports that the run has finished and the other streams have ended."""
        await self._refresh()
        await self._send_archived(send)
        done: set[str] = set()
        running: set[str] = set()
        changed = trio.Event()

        async def forward(member: MemberLogs) -> None:
            async with aclosing(self._lines(member)) as lines:
                async for line in lines:
                    await put(send, line)
            running.discard(member.name)
            if not member.is_lost:
                done.add(member.name)
            changed.set()

        async with trio.open_nursery() as nursery:
            while True:
                is_finished = bool(done)
                for member in self._members.values():
                    if member.is_live and member.name not in running | done:
                        running.add(member.name)
                        nursery.start_soon(forward, member)
                if is_finished:
                    break  # the other streams run to their end
                with trio.move_on_after(POLL_SECONDS):
                    await changed.wait()
                changed = trio.Event()
                await self._try_refresh(bool(running))
        if done != self._members.keys():
            await self._send_archived(send)

    async def _try_refresh(self, is_streaming: bool) -> None:
        try:
            await self._refresh()
        except GraftError as error:
            if is_streaming and is_transient(error):
                return  # keep following the working streams
            raise


async def _merge_by_time(streams: Sequence[AsyncGenerator[LogLine]]) -> AsyncGenerator[LogLine]:
    heads: list[tuple[LogLine, int]] = []

    async def advance(index: int) -> None:
        line = await anext(streams[index], None)
        if line is not None:
            heapq.heappush(heads, (line, index))

    for index in range(len(streams)):
        await advance(index)
    while heads:
        line, index = heapq.heappop(heads)
        yield line
        await advance(index)


def log_pump(request: pb.LogsRequest, member: str = "", delivered: Delivered | None = None) -> Pump[LogLine]:
    """Return a pump for one member's lines. A new stream starts from the beginning, so duplicates are dropped."""
    delivered = {} if delivered is None else delivered

    async def pump(channel: Channel, send: trio.MemorySendChannel[LogLine]) -> None:
        if request.follow:
            run, snapshot = pb.GetRequest(run_id=request.run_id, read=request.read), copy.copy(request)
            snapshot.follow = False
            if await poll_while_crowded(channel, run, lambda: read(channel, send, snapshot)):
                return
        await read(channel, send, request)

    async def read(channel: Channel, send: trio.MemorySendChannel[LogLine], request: pb.LogsRequest) -> None:
        seen: Delivered = {}
        async with channel.stream("Workflows", "Logs", request) as lines:
            async for line in lines:
                key = line.member or member, line.path
                number = seen[key] = seen.get(key, 0) + 1
                if number > delivered.get(key, 0):
                    await put(send, unpack(LogLine, line))
                    delivered[key] = number

    return pump


async def gather_log_slices(
    query: LogQuery,
    members: Mapping[str, bool],
    link_to: LinkTo,
    read: pb.Read,
) -> list[LogSlice]:
    """Query every member, and the archive for those that do not respond. Raises an error if none does."""
    query = evolve(query, max_files=max(MIN_FILES, query.max_files // len(members)))
    live = [member for member, is_live in members.items() if is_live]
    slices: dict[str, LogSlice] = {}
    errors: dict[str, GraftError] = {}

    async def fetch(member: str, query: LogQuery) -> LogSlice:
        request = pb.LogSliceRequest(query=pack(query), read=read)
        link = link_to(member)
        return unpack(LogSlice, await link.retry(lambda channel, _: channel.call("Workflows", "SliceLogs", request)))

    async def collect(member: str) -> None:
        try:
            slices[member] = await fetch(member, query)
        except GraftError as error:
            errors[member] = error

    async with trio.open_nursery() as nursery:
        for member in live:
            nursery.start_soon(collect, member)
    if not slices:
        raise next(iter(errors.values()))
    archived = await fetch(next(iter(slices)), evolve(query, archived_except=tuple(slices)))
    warnings = [
        f"the latest lines of {member} may be missing: {errors[member].message if member in errors else 'it is down'}"
        for member in sorted(members.keys() - slices.keys())
    ]
    return [*(slices[member] for member in sorted(slices)), archived, LogSlice(warnings=tuple(warnings))]
