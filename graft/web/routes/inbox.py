"""The route that lists the steps waiting for a user."""

from __future__ import annotations

from attrs import frozen

from graft.api.protocol import RunReader
from graft.api.runs import InboxItem
from graft.transport.methods import may_call
from graft.web.paging import paginate
from graft.web.records import Cursor, Limit
from graft.web.routing import Call, Route


@frozen
class InboxList:
    """A page of the inbox."""

    items: list[InboxItem]
    next_cursor: str | None


async def list_inbox(
    call: Call, reader: RunReader, run_id: str = "", limit: Limit = 1000, cursor: Cursor = ""
) -> InboxList:
    """List pending approvals, uncertain steps and steps that are out of retries, oldest first."""
    # A webhook address is a credential. With `graft ui --server`, the member knows only the roles of that process.
    may_signal = may_call("Workflows/Act", call.caller.roles)
    items = [item for item in await reader.inbox() if run_id in ("", item.run_id) and (may_signal or not item.address)]
    return InboxList(*paginate(items, lambda item: (f"{item.since:020}", item.run_id, item.path), limit, cursor))


ROUTES = (Route("GET", "/inbox", list_inbox, "Workflows/Inbox"),)
