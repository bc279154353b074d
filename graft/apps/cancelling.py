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

FindToken = Callable[[Waiter, str, Location], Awaitable[str]]

_SYNC_HINT: Final = "`outbox` must return a synchronous connection"


async def handle_by_id(
    waiter: Waiter, id: object, location: Location, declared: LocationArguments, find_token: FindToken
) -> AsyncRun:
    """Return a handle for an id, which waits for the relay if `find_token` finds its start in the outbox."""
    check_caller()
    check_id_type(id, (str, int, UUID))
    location = await confine(waiter, location, LocationArguments(None, None, None), declared)
    handle: AsyncRun = AsyncRun(run_name(id, None).address(), location, None, waiter, is_app=True)
    try:
        handle.id = (await session_at(location, waiter, is_app=True).summary(handle.id)).run_id
    except UnknownRun:
        # If the relay has taken the row in between, the handle finds the run.
        handle._outbox_token = await find_token(waiter, handle.id, location)
    return handle


def read_token(connection: object, recipient: table.Recipient, run_id: str) -> str:
    """Return the token of the outbox row that has a run's id, or an empty string."""
    driver = adapt(connection, is_async=False, async_hint=_SYNC_HINT)
    return table.find_token(driver, recipient, run_id)


def read_committed_token(connect: Callable[[], object], recipient: table.Recipient, run_id: str) -> str:
    """Return the result of `read_token` on a new connection."""
    with closing(adapt(connect(), is_async=False, async_hint=_SYNC_HINT).connection) as connection:
        return read_token(connection, recipient, run_id)
