"""The backend of a cluster member. HTTP callers are remote clients, so their runs use the server's environment."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from graft.api.membership import ClusterStatus, MemberView
from graft.api.operations import Operation, operation_name
from graft.api.protocol import Service
from graft.client import Client
from graft.sdk.location import Location
from graft.server.web import WebHost
from graft.web.backend import Caller
from graft.web.backends.connected import check_environment, list_members
from graft.web.backends.overrides import with_overrides

UNREPLICATED = ("logs", "log_slices", "progress")  # each member has only those of its own attempts


class MemberBackend:
    """A backend on the member's own service. `peers` is a client of this member, which can also query the others."""

    def __init__(self, host: WebHost, peers: Client) -> None:
        self._host = host
        self._gathering = {name: getattr(peers, name) for name in UNREPLICATED}

    @asynccontextmanager
    async def writing(self, caller: Caller) -> AsyncIterator[Service]:
        await self._host.service.read_barrier(lease=False)
        service = self._host.service.for_caller(caller.user, caller.roles)
        gathering = {} if self._host.environments.is_standalone else self._gathering
        yield with_overrides(service, submit=partial(self._submit, service), **gathering)

    reading = writing

    async def _submit(self, service: Service, operation: Operation) -> None:
        await check_environment(service, Location(servers=(self._host.address,)), operation)
        async with self._host.environments.request(operation_name(operation), operation.run_id, None):
            await service.submit(operation)

    async def status(self) -> ClusterStatus:
        return await self._host.membership.status()

    async def members(self) -> Sequence[MemberView]:
        return await list_members(self._host.membership)
