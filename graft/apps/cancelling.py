"""`App.cancel`, which takes the id of a run that may have been removed, or may still be a row of the outbox.

It belongs to the app because only that knows its location and its outbox. A lookup that missed either would take a run
for missing, and let it start after it was cancelled.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Final
from uuid import UUID

from graft.api.cancellation import check_id_type
from graft.errors import UnknownRun
from graft.sdk.arguments import check_caller, run_name
from graft.sdk.calls import session_at
from graft.sdk.database_drivers import adapt
from graft.sdk.handles import AsyncRun
from graft.sdk.in_steps import confine
from graft.sdk.outbox import table
from graft.sdk.waiters import Waiter
from graft.use_cases.connections.location import Location, LocationArguments

FindRow = Callable[[Waiter, str, Location], Awaitable[table.Row | None]]

_SYNC_HINT: Final = "`outbox` must return a synchronous connection"


async def handle_by_id(
    waiter: Waiter, id: object, location: Location, declared: LocationArguments, find_row: FindRow
) -> AsyncRun:
    """Return a handle for an id, which waits for the relay if `find_row` finds its start in the outbox."""
    check_caller()
    check_id_type(id, (str, int, UUID))
    location = await confine(waiter, location, LocationArguments(None, None, None), declared)
    handle: AsyncRun = AsyncRun(run_name(id, None).address(), location, None, waiter, is_app=True)
    try:
        handle.id = (await session_at(location, waiter, is_app=True).summary(handle.id)).run_id
    except UnknownRun:
        # If the relay has taken the row in between, the handle finds the run.
        if (row := await find_row(waiter, handle.id, location)) is not None:
            handle._outbox_token = row.token
    return handle


def read_committed_row(connect: Callable[[], object], recipient: table.Recipient, address: str) -> table.Row | None:
    """Return the result of `table.find_row` on a new connection."""
    driver = adapt(connect(), is_async=False, async_hint=_SYNC_HINT)
    with closing(driver.connection):
        return table.find_row(driver, recipient, address)
