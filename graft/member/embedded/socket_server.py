"""The gRPC server behind the data directory's socket. It is imported lazily, because gRPC is slow to load."""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

import trio

from graft.api.membership import ClusterStatus, FailoverProgress, KeyStatus, MemberView, RegionReport
from graft.dispatch.apps.handler import attach
from graft.errors import RunConflict
from graft.member.embedded.engine import Embedded
from graft.member.embedded.environment_handlers import with_environments
from graft.member.embedded.socket_calls import SocketCalls
from graft.service.failover import resume_firings
from graft.service.grpc_adapter import cluster_handlers, workflow_handlers
from graft.service.local import LocalService
from graft.service.maintenance.backup import Backups
from graft.service.maintenance.key_rotation import MemberKeys
from graft.service.status import cluster_status
from graft.storage.lock import LOCK, mark_scheduler
from graft.transport.calls import Caller
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server

SHUTDOWN_SECONDS: Final = 1.0  # grace period for calls in progress


class SingleMember:
    """A `Membership` that supports status, backups and recovery, and rejects every change to the cluster."""

    def __init__(self, engine: Embedded) -> None:
        self._host, self._space = engine.host, engine.space
        directory = None if engine.log_directory is None else engine.log_directory.parent
        self._backups = Backups(engine.collector, directory)
        self._keys = MemberKeys(directory, engine.host.member)

    async def status(self) -> ClusterStatus:
        return await cluster_status(self._host, self._space, cluster="", has_quorum=True)

    async def regions(self) -> RegionReport:
        return RegionReport()

    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]:
        host = self._host
        capacity = host.orchestrator.capacity
        status = host.driver.status()
        return (
            MemberView(
                host.member,
                host.incarnation,
                "voter",
                "",
                True,
                slots=dict(capacity.slots),
                used={kind: host.engine.state.ledger.used(host.member, kind) for kind, _ in capacity.slots},
                match=status.last,
                version=1,
                heard_seconds=0.0,
                resources=capacity.resources,
                taken=host.engine.state.ledger.machines.used(host.member),
            ),
        )

    async def key_status(self) -> KeyStatus:
        return await self._keys.status()

    async def rotate_keys(self) -> KeyStatus:
        return await self._keys.rotate()

    def backup(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        return self._backups.stream(with_files=with_files)

    async def resume_firings(self) -> FailoverProgress:
        return await resume_firings(self._host)

    async def _reject(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise RunConflict(
            "this is a `graft run` process, which does not support cluster changes",
            hint="run `graft serve` to make the data directory the first member of a cluster",
        )

    add_member = remove_member = set_role = transfer = drain = raise_version = take_snapshot = _reject
    advance_failover = _reject


async def _attach(
    engine: Embedded, data: Path, requests: AsyncIterator[pb.AttachRequest], caller: Caller
) -> AsyncGenerator[pb.AttachReply]:
    """Serve the worker of an app, whose schedules must fire whichever process owns the directory."""
    if not engine.host.orchestrator.scheduler.is_enabled:
        engine.host.start_schedules()
        mark_scheduler(data / LOCK)
    async with aclosing(attach(engine.apps, engine, requests, caller)) as replies:
        async for reply in replies:
            yield reply  # noqa: ASYNC119 - the transport closes it


async def serve(engine: Embedded, data: Path, sock: socket.socket, calls: SocketCalls) -> None:
    """Serve connections on `sock` until cancelled."""
    workflows = workflow_handlers(LocalService(engine))
    if engine.environments is not None:
        workflows = with_environments(workflows, engine.environments)
    handlers = {
        "Workflows": {**workflows, "Attach": partial(_attach, engine, data)},
        "Cluster": cluster_handlers(SingleMember(engine)),
    }
    services = {
        service: {method: calls.counted(handler) for method, handler in methods.items()}
        for service, methods in handlers.items()
    }
    limits = Limits(shutdown_seconds=SHUTDOWN_SECONDS)
    async with open_server(services, listen=(), limits=limits, adopted=(sock,)):
        await trio.sleep_forever()
