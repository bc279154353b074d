"""A client of a data directory for callers that cannot simply be repeated when its owner exits."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.client import Client
from graft.client.streams import open_background_nursery
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.connection import POLL_SECONDS, START_SECONDS, Notify, with_detached
from graft.use_cases.connections.data_directory import has_owner, require_data_directory
from graft.use_cases.connections.location import Location
from graft.use_cases.run_environment.clients import SocketClient
from graft.worker.hosts.caller import CallerEnvironment


@asynccontextmanager
async def open_detached(location: Location, notify: Notify) -> AsyncIterator[Client]:
    """Connect to the directory's owner, and spawn a daemon whenever there is none.

    Unlike `with_detached`, this leaves retries to the client, which takes care that no request is applied twice.
    """

    async def ensure_owner() -> None:
        if not has_owner(location.data):
            require_data_directory(location.data)
            await start_owner(location, notify)

    async def keep_owner() -> None:
        while True:
            await trio.sleep(POLL_SECONDS)
            await ensure_owner()

    await ensure_owner()
    caller = CallerEnvironment.capture()
    with short_path(Path(location.data)) as path:
        client = SocketClient(path, location, caller, notify, for_schedules=False, patience_seconds=START_SECONDS)
        async with client, open_background_nursery() as nursery:
            nursery.start_soon(keep_owner)  # noqa: ASYNC113 - no need to wait for start-up
            yield client


async def start_owner(location: Location, notify: Notify) -> None:
    """Spawn a daemon unless the directory has an owner, and wait until that responds."""

    async def ping(service: Service) -> int:
        await service.capacities()
        return exit_codes.SUCCEEDED

    await with_detached(location, notify, ping)
