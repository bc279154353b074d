"""The backend of `graft ui --server`, `graft dev` and `graft run --ui`, which have a service open already."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio
from attrs import frozen

from graft.api.membership import ClusterStatus, Membership, MemberView, RegionReport
from graft.api.operations import Operation, Resume, Retry
from graft.api.protocol import Service
from graft.api.runs import InboxItem
from graft.client import Client
from graft.errors import GraftError
from graft.security.grants import roles_in
from graft.security.identity import read_identity
from graft.service.local import visible_inbox
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.server_client import check_move_to_server
from graft.use_cases.run_environment.checks import changed_variables
from graft.web.backend import Caller
from graft.web.backends.overrides import with_overrides

LEADER_SECONDS: Final = 2.0
OPERATOR: Final = Caller("", frozenset({"operator"}))


async def list_members(cluster: Membership | Client) -> Sequence[MemberView]:
    """List the members with their replication progress, which only the leader knows, or else without it."""
    with trio.move_on_after(LEADER_SECONDS), suppress(GraftError):
        return await cluster.members()
    return await cluster.members(stale=True)


async def check_environment(service: Service, location: Location, operation: Operation) -> None:
    """Raise RunConflict if an operation would move a local run to the server's environment as a side effect."""
    if not isinstance(operation, Resume | Retry):
        await check_move_to_server(service, location, operation)


@frozen
class ConnectedBackend:
    """A backend that acts with this process's credentials."""

    service: Service
    location: Location
    reads_files: bool = True

    @property
    def only_namespace(self) -> str:
        return self.location.namespace

    @property
    def namespaces(self) -> Sequence[str]:
        return [self.only_namespace]

    @property
    def cluster(self) -> Client | None:
        return self.service if self.location.is_remote and isinstance(self.service, Client) else None

    def identity(self) -> Caller:
        """Return this process as the cluster sees it. Without TLS, every client has every role."""
        if not self.location.is_remote or (security := self.location.load_security()) is None:
            return OPERATOR
        identity = read_identity(security.files.certificate)
        return Caller(identity.name, identity.roles)

    @asynccontextmanager
    async def writing(self, caller: Caller) -> AsyncIterator[Service]:
        async def inbox(run_id: str = "") -> Sequence[InboxItem]:
            return visible_inbox(await self.service.inbox(run_id), roles_in(caller.roles, caller.namespace))

        async def submit(operation: Operation) -> None:
            await check_environment(self.service, self.location, operation)
            await self.service.submit(operation)

        yield with_overrides(self.service, inbox=inbox, submit=submit)

    reading = writing

    def changed_variables(self, caller: Caller, run_ids: Iterable[str], *, skip_bound: bool = False) -> list[str]:
        return changed_variables(self.location, run_ids, skip_bound=skip_bound)

    async def status(self) -> ClusterStatus | None:
        return None if self.cluster is None else await self.cluster.status()

    async def regions(self) -> RegionReport:
        if self.cluster is None or not any(member.region for member in await self.cluster.members(stale=True)):
            return RegionReport()
        return await self.cluster.regions()

    async def members(self) -> Sequence[MemberView]:
        return () if self.cluster is None else await list_members(self.cluster)
