"""The route that lists what is waiting for a user."""

from __future__ import annotations

from attrs import frozen

from graft.api.protocol import RunReader
from graft.api.runs import InboxItem
from graft.web.records import Cursor, Limit, paginate
from graft.web.routing import Route


@frozen
class InboxList:
    """A page of the inbox."""

    items: list[InboxItem]
    next_cursor: str | None


async def list_inbox(reader: RunReader, run_id: str = "", limit: Limit = 1000, cursor: Cursor = "") -> InboxList:
    """List approvals, uncertain and parked steps, paused runs, and what a recovery has paused, oldest first."""
    items = [item for item in await reader.inbox() if run_id in ("", item.run_id)]
    return InboxList(*paginate(items, _sort_key, limit, cursor))


def _sort_key(item: InboxItem) -> tuple[str, str, str]:
    """Return a unique key. A schedule and a trigger may have the same name."""
    return f"{item.since:020}", item.run_id, item.path if item.run_id else f"{item.path} {item.kind}"


ROUTES = (Route("GET", "/inbox", list_inbox, "Workflows/Inbox"),)
