"""The client side of `graft.api.inspection`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from typing import Final

import trio
from attrs import evolve

from graft.api.inspection import LogQuery, LogSlice
from graft.api.wire import pack, unpack
from graft.client.link import Link
from graft.errors import GraftError
from graft.transport.proto import graft_pb2 as pb

MIN_FILES: Final = 4  # per member


async def gather_log_slices(
    query: LogQuery,
    addresses: Mapping[str, str | None],
    link_to: Callable[[str], AbstractContextManager[Link]],
    read: pb.Read,
) -> list[LogSlice]:
    """Query every member, and the archive for those that do not respond. Raises an error if none does."""
    query = evolve(query, max_files=max(MIN_FILES, query.max_files // len(addresses)))
    live = {member: address for member, address in addresses.items() if address}
    slices: dict[str, LogSlice] = {}
    errors: dict[str, GraftError] = {}

    async def fetch(member: str, query: LogQuery) -> LogSlice:
        request = pb.LogSliceRequest(query=pack(query), read=read)
        with link_to(live[member]) as link:
            return unpack(
                LogSlice, await link.retry(lambda channel, _: channel.call("Workflows", "SliceLogs", request))
            )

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
        for member in sorted(addresses.keys() - slices.keys())
    ]
    return [*(slices[member] for member in sorted(slices)), archived, LogSlice(warnings=tuple(warnings))]
