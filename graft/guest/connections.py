"""A worker's clients: of a cluster, or of the process that owns the local data directory."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.app.connection import with_detached
from graft.app.location import Location
from graft.client import Client
from graft.member.embedded.socket import short_path
from graft.sdk.calls import call
from graft.sdk.waiters import EVENT_LOOP

logger = logging.getLogger("graft.app")


@asynccontextmanager
async def connect(location: Location) -> AsyncIterator[Client]:
    """Open a client. If a data directory has no owner, start one first."""
    if location.is_remote:
        async with location.client() as client:
            yield client
        return
    if location.is_temporary:
        # The test needs the library's engine process anyway, so a daemon would only make it slower.
        await call(EVENT_LOOP, location, "ping")
    else:
        await with_detached(location, logger.info, _ping, for_app=True)
    with short_path(Path(location.data)) as path:
        async with Client(f"unix:{path}", patience_seconds=0, namespace=location.namespace) as client:
            yield client


async def _ping(service: Service) -> int:
    await service.capacities()
    return exit_codes.SUCCEEDED
