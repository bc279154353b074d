"""The backend of a cluster member. HTTP callers are remote clients, so their runs use the server's environment."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path

from graft.api.membership import ClusterStatus, MemberView, RegionReport
from graft.api.operations import Operation, operation_name
from graft.api.protocol import Service
from graft.client import Client
from graft.dispatch.isolation.confinement import NamespaceUsers
from graft.member.server.configuration import host_settings
from graft.member.server.web import WebHost
from graft.namespaces import DEFAULT_NAMESPACE, stored_name
from graft.service.local import LocalService
from graft.use_cases.connections.location import RETRY_SECONDS, Location
from graft.web.backend import Caller
from graft.web.backends.connected import check_environment, list_members
from graft.web.backends.overrides import with_overrides

UNREPLICATED = ("logs", "log_slices", "progress", "workers", "named_queues")  # no member has all of these


def peer_client(host: WebHost, namespace: str = DEFAULT_NAMESPACE) -> Client:
    """Return a client with the member's own certificate. It connects on first use."""
    return Client(host.address, security=host.security, patience_seconds=RETRY_SECONDS, namespace=namespace)


class MemberBackend:
    """A backend on the member's own service. `peers` is a client of this member, which can also query the others."""

    only_namespace = None

    def __init__(self, host: WebHost, peers: Client) -> None:
        self._host, self._peers = host, peers
        data = Path(host.settings.storage.directory)
        self.reads_files = not NamespaceUsers(host_settings(host.settings, data), data).all

    @property
    def namespaces(self) -> Sequence[str]:
        return [*self._host.settings.namespaces, *self._host.service.namespaces()]

    @asynccontextmanager
    async def writing(self, caller: Caller) -> AsyncIterator[Service]:
        await self._host.service.read_barrier(lease=False)
        service = self._host.service.for_caller(caller.user, caller.service_roles, caller.namespace)
        is_shared = caller.namespace == self._peers.namespace
        async with nullcontext(self._peers) if is_shared else peer_client(self._host, caller.namespace) as peers:
            gathered = () if self._host.environments.is_standalone else UNREPLICATED
            methods = {name: getattr(peers, name) for name in gathered}
            yield with_overrides(service, submit=partial(self._submit, service), **methods)

    reading = writing

    async def _submit(self, service: LocalService, operation: Operation) -> None:
        await check_environment(
            service, Location(servers=(self._host.address,), namespace=service.namespace), operation
        )
        run_id = stored_name(service.namespace, operation.run_id)
        async with self._host.environments.request(operation_name(operation), run_id, None):
            await service.submit(operation)

    def changed_variables(self, caller: Caller, run_ids: Iterable[str], *, skip_bound: bool = False) -> list[str]:
        stored_ids = (stored_name(caller.namespace, run_id) for run_id in run_ids)
        return self._host.environments.changes_on_server(stored_ids, caller.namespace)

    async def status(self) -> ClusterStatus:
        return await self._host.membership.status()

    async def regions(self) -> RegionReport:
        return await self._host.membership.regions()

    async def members(self) -> Sequence[MemberView]:
        return await list_members(self._host.membership)
