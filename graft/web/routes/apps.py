"""Routes for apps, their releases and their workers."""

from __future__ import annotations

from attrs import frozen

from graft.api.deployments import AppView, WorkerView
from graft.api.protocol import RunReader
from graft.web.records import Cursor, Limit, paginate
from graft.web.routing import Route


@frozen
class AppList:
    """A page of apps, sorted by name."""

    items: list[AppView]
    next_cursor: str | None


@frozen
class WorkerList:
    """The workers that are connected to the members that responded."""

    items: list[WorkerView]


async def list_apps(reader: RunReader, limit: Limit = 200, cursor: Cursor = "") -> AppList:
    """List the apps with their releases, and the unfinished and parked runs of each release."""
    return AppList(*paginate(await reader.apps(), lambda app: (app.name,), limit, cursor))


async def list_workers(reader: RunReader) -> WorkerList:
    """List the connected workers of all apps."""
    return WorkerList(list(await reader.workers()))


ROUTES = (
    Route("GET", "/apps", list_apps, "Workflows/Apps"),
    Route("GET", "/workers", list_workers, "Workflows/Workers"),
)
