"""A worker's clients: of a cluster, or of the process that owns the local data directory."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.apps import logger
from graft.client import Client
from graft.sdk.calls import session_at
from graft.sdk.waiters import EVENT_LOOP
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.connection import with_detached
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.succession import replace_older_daemon


@asynccontextmanager
async def connect(location: Location) -> AsyncIterator[Client]:
    """Open a client. If a data directory has no owner, or an older daemon, start one first."""
    if location.is_remote:
        async with location.client() as client:
            yield client
        return
    if location.is_temporary:
        # The test needs the library's engine process anyway, so a daemon would only make it slower.
        await session_at(location, EVENT_LOOP, is_app=True).ping()
    else:
        await with_detached(location, logger.info, _ping, for_app=True)
        while await replace_older_daemon(Path(location.data), logger.warning):
            await with_detached(location, logger.info, _ping, for_app=True)
    with short_path(Path(location.data)) as path:
        async with Client(f"unix:{path}", patience_seconds=0, namespace=location.namespace) as client:
            yield client


async def _ping(service: Service) -> int:
    await service.capacities()
    return exit_codes.SUCCEEDED
