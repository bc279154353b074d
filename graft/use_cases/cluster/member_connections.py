"""A connection to one particular member, for calls that others cannot relay because they need the user's role."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from attrs import evolve

from graft.api.membership import MemberView
from graft.client import Client
from graft.client.addresses import parse_addresses
from graft.errors import GraftError, UsageError
from graft.use_cases.connections.location import Location


@asynccontextmanager
async def open_member(location: Location, member: MemberView) -> AsyncIterator[Client]:
    """Connect to a member at its advertised address, or else at whichever of the user's addresses leads to it."""
    if not member.address:
        raise UsageError("its address is unknown", hint="try again when it has joined")
    problems: list[str] = []
    for address in dict.fromkeys([member.address, *parse_addresses(location.servers)]):
        async with AsyncExitStack() as stack:
            try:
                options = evolve(location, servers=(address,)).client_options()
                options["patience_seconds"] = 0.0
                direct = await stack.enter_async_context(Client(address, **options))
                responder = (await direct.status()).member
            except GraftError as error:
                problems.append(error.message)
                continue
            if responder == member.id:
                yield direct
                return
            problems.append(f"{responder} responded in its place")
    hint = f"this command connects to each member: add an address of {member.id} to --server, such as a forwarded port"
    raise GraftError(problems[0], hint=hint)
