"""The reports of a worker whose data directory is the default one, which depends on the working directory.

If each release has its own directory, each also gets its own store, and the runs in the previous one wait for ever.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from graft.apps import logger
from graft.client import Client
from graft.errors import GraftError
from graft.formatting import counted
from graft.storage.owner_socket import short_path
from graft.use_cases.connections.location import Location

QUERY_SECONDS: Final = 2.0  # by which the warning may delay the worker's exit

_HINT: Final = "That is the default data directory, which depends on the current directory"
CREATED: Final = (
    f"The app %s starts with an empty store in %s. {_HINT}. If its runs are in another, set GRAFT_DATA or "
    "`App(data=…)` to the absolute path of that."
)
LEFT: Final = (
    f"The last worker of the app %s leaves %s in %s. {_HINT}, so only a worker that starts in the same place continues "
    "them. If each release has its own directory, move the store out of it, and set GRAFT_DATA or `App(data=…)`."
)


def note_new_store(app: str, location: Location) -> None:
    """Log that a worker is about to create its store. Every app does that once, so it is not a warning."""
    if not os.path.isdir(location.data):
        logger.info(CREATED, app, location.data)


async def warn_of_left_runs(app: str, location: Location) -> None:
    """Log the unfinished runs of an app whose last worker has left."""
    # `connect` would start a daemon if the store had no owner.
    with suppress(GraftError, OSError), trio.move_on_after(QUERY_SECONDS), short_path(Path(location.data)) as path:
        async with Client(f"unix:{path}", patience_seconds=0, namespace=location.namespace) as client:
            if any(worker.app == app and not worker.is_leaving for worker in await client.workers()):
                return
            releases = [release for view in await client.apps() if view.name == app for release in view.releases]
        if count := sum(release.live_runs for release in releases):
            logger.warning(LEFT, app, counted(count, "unfinished run"), location.data)
