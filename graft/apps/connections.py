"""A worker's clients: of a cluster, or of the process that owns the local data directory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.apps import logger
from graft.client import Client
from graft.errors import UsageError
from graft.sdk.calls import session_at
from graft.sdk.waiters import EVENT_LOOP
from graft.storage import LOCK, held_by, read_lock_owner
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.connection import with_detached
from graft.use_cases.connections.data_directory import is_served
from graft.use_cases.connections.location import Location
from graft.use_cases.connections.succession import replace_older_daemon
from graft.version import __version__
from graft.worker.hosts import app_wire


@asynccontextmanager
async def connect(location: Location) -> AsyncIterator[Client]:
    """Open a client. If a data directory has no owner, or an older daemon, start one first."""
    if location.is_remote:
        with _explaining_older_member(location):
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
    with _explaining_older_member(location), short_path(Path(location.data)) as path:
        async with Client(f"unix:{path}", patience_seconds=0, namespace=location.namespace) as client:
            yield client


@contextmanager
def _explaining_older_member(location: Location) -> Iterator[None]:
    """Replace the refusal of a member that does not know this worker's protocol with what the user has to do."""
    try:
        yield
    except UsageError as error:
        if not app_wire.is_from_older_member(error):
            raise
        problem = f"runs an older Graft, which cannot serve a worker of Graft {__version__}"
        if location.is_remote or is_served(location.data):
            hint = "upgrade Graft on every server first, and then in the app; older workers keep working"
            raise UsageError(f"the server {problem}", hint=hint) from None
        held = held_by(Path(location.data), read_lock_owner(Path(location.data, LOCK)))
        hint = "let the command or program that started it finish, or stop that, and then start this worker again"
        raise UsageError(f"{held.message}; it {problem}", hint=hint) from None


async def _ping(service: Service) -> int:
    await service.capacities()
    return exit_codes.SUCCEEDED
