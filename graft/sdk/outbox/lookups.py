"""Looking up a run whose start has committed, but may still be a row of an app's outbox.

The cluster knows nothing of such a row, so the caller reads the table. Waiting for every unknown id instead would make
each miss slow.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

from graft.api.starts import TOKEN_PREFIX
from graft.errors import GraftError, UnknownRun, UsageError
from graft.plan.peers import ALIAS_PREFIX
from graft.sdk.apps import outboxes_at
from graft.sdk.calls import seconds_left
from graft.sdk.handles import AsyncRun

if TYPE_CHECKING:
    from graft.sdk.waiters import Waiter
    from graft.use_cases.connections.location import Location

T = TypeVar("T")


async def find_after_relay(
    waiter: Waiter, run_id: str, flow: object, locations: Sequence[Location], find: Callable[[], Awaitable[T]]
) -> T:
    """Return the result of `find`, which looks for a run in `locations`, once its start has left the outbox.

    Raises UnknownRun, at once if no outbox has the start either.
    """
    try:
        return await find()
    except UnknownRun:
        outboxes = [(app, location) for location in locations for app in outboxes_at(location, flow)]
        is_alias = run_id.startswith(ALIAS_PREFIX) and not run_id.startswith(TOKEN_PREFIX)
        if is_alias or not outboxes:
            raise
    problem = None
    for app, location in outboxes:
        handle: AsyncRun = AsyncRun(run_id, location, None, waiter, is_app=True)
        try:
            handle._outbox_token = await app._find_outbox_token(waiter, run_id, location)
        except Exception as error:  # The app's function and its database driver can raise anything.
            reason = error.message if isinstance(error, GraftError) else f"{type(error).__name__}: {error}"
            problem = f"its start may be in the outbox of the app {app.name}, where the lookup failed: {reason}"
        if location.is_temporary:
            handle._relay = app._relay_in_test
        try:
            await handle._wait_for_relay(seconds_left())
        except UsageError as error:  # A test's handle raises this for a row that has not been committed.
            raise UnknownRun(error.message, hint=error.hint) from None
    try:
        return await find()  # Even without a row, since the relay may have taken it between the two reads.
    except UnknownRun as error:
        error.hint = problem or error.hint
        raise
