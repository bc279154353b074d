"""The web front end of `graft ui`, `graft dev` and `graft run --ui`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import trio
from attrs import frozen

from graft.client.streams import open_background_nursery
from graft.namespaces import DEFAULT_NAMESPACE
from graft.use_cases.connections.connection import Notify
from graft.use_cases.connections.data_directory import require_data_directory
from graft.use_cases.connections.detached_client import start_owner
from graft.use_cases.connections.location import DEFAULT_DATA_DIRECTORY, Location
from graft.web.auth.local import LocalAccess
from graft.web.backend import Backend
from graft.web.backends.connected import OPERATOR, ConnectedBackend
from graft.web.backends.directory import DirectoryBackend
from graft.web.serving import open_web

ANY_PORT: Final = "127.0.0.1:0"


@frozen
class Links:
    """The read-only URL, and the one-time URL that signs the owner in."""

    shared: str
    owner: str


@asynccontextmanager
async def open_backend(location: Location, notify: Notify) -> AsyncIterator[Backend]:
    """Open the backend for a location. Raises UsageError if a data directory other than the default is missing."""
    if location.is_remote:
        async with location.client() as client:
            yield ConnectedBackend(client, location)
    else:
        if location.data == DEFAULT_DATA_DIRECTORY and not await trio.Path(location.data).exists():
            await start_owner(location, notify)  # which creates it
        require_data_directory(location.data)
        backend = DirectoryBackend(location, notify)
        async with open_background_nursery() as nursery:
            nursery.start_soon(backend.keeper.run)  # noqa: ASYNC113 - no need to wait for start-up
            yield backend


@asynccontextmanager
async def open_local_web(
    backend: Backend, listen: str | None = None, hosts: Sequence[str] = ()
) -> AsyncIterator[Links]:
    """Serve on `listen`, or on a free loopback port. `hosts` are further names by which browsers reach it."""
    listen = ANY_PORT if listen is None else listen
    # A cluster's tokens are not accepted here, because their holders would act with this process's certificate.
    find_token = backend.find_token if isinstance(backend, DirectoryBackend) else None
    owner = backend.identity() if isinstance(backend, ConnectedBackend) else OPERATOR
    namespace = backend.only_namespace or DEFAULT_NAMESPACE
    access = LocalAccess(owner.user, (listen, *hosts), find_token, namespace, owner.roles)
    async with open_web(backend, access, listen, "--listen") as url:
        yield Links(url + access.shared_path, url + access.owner_path)
