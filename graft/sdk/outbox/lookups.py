"""Looking up a run whose start has committed, but may still be a row of an app's outbox.

The cluster knows nothing of such a row, so the caller reads the table. Waiting for every unknown id instead would make
each miss slow.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from graft.api.starts import TOKEN_PREFIX
from graft.errors import GraftError, UnknownRun, UsageError
from graft.plan.peers import ALIAS_PREFIX
from graft.sdk import handles
from graft.sdk.apps import DeclaredApp, outboxes_at
from graft.sdk.calls import seconds_left
from graft.sdk.handles import AsyncRun
from graft.statuses import FINAL

if TYPE_CHECKING:
    from graft.sdk.outbox.table import Row
    from graft.sdk.waiters import Waiter
    from graft.use_cases.connections.location import Location


POLL_SECONDS: Final = 0.5  # between checks whether the relay has refused a start


async def find_after_relay[T](
    waiter: Waiter, address: str, flow: object, locations: Sequence[Location], find: Callable[[], Awaitable[T]]
) -> T:
    """Return the result of `find`, which looks for a run in `locations`, once its start has left the outbox.

    Raises UnknownRun, at once if no outbox has the start either.
    """
    outboxes = [(app, location) for location in locations for app in outboxes_at(location, flow)]
    is_alias = address.startswith(ALIAS_PREFIX) and not address.startswith(TOKEN_PREFIX)
    if outboxes and not is_alias:  # An alias names its previous run until the relay has come.
        with suppress(UnknownRun):
            return await find()
    problem = None
    for app, location in outboxes:
        handle: AsyncRun = AsyncRun(address, location, None, waiter, is_app=True)
        if location.is_temporary:
            handle._relay = app._relay_in_test
        row = reason = None
        try:
            row = await app._find_outbox_row(waiter, address, location)
        except Exception as error:  # The app's function and its database driver can raise anything.
            reason = error.message if isinstance(error, GraftError) else f"{type(error).__name__}: {error}"
        if reason is not None:
            problem = f"its start may be in the outbox of the app {app.name}, where the lookup failed: {reason}"
            if is_alias and not await _is_unfinished(handle):
                raise UnknownRun(f"no unfinished run has the alias `{address[1:]}`", hint=problem)
        elif row is not None and is_alias:
            await _wait_for_alias(app, handle, row)
        elif row is not None:
            handle._outbox_token = row.token
            try:
                await handle._wait_for_relay(seconds_left())
            except UsageError as error:  # A test's handle raises this for a row that has not been committed.
                raise UnknownRun(error.message, hint=error.hint) from None
    try:
        return await find()  # Even without a row, since the relay may have taken it between the two reads.
    except UnknownRun as error:
        error.hint = problem or error.hint
        raise


async def _wait_for_alias(app: DeclaredApp, handle: AsyncRun, row: Row) -> None:
    """Wait until a start with an alias is relayed, or is refused while an unfinished run has that alias."""
    seconds = handles.RELAY_SECONDS if (left := seconds_left()) is None else min(left, handles.RELAY_SECONDS)
    if handle._relay is not None:
        await handle._relay(handle._waiter)
        seconds = 0
    deadline = time.monotonic() + seconds
    while await handle._session.wait_for_token(row.token, min(seconds, POLL_SECONDS)) is None:
        current = await app._find_outbox_row(handle._waiter, TOKEN_PREFIX + row.token, handle._location)
        if current is None or (current.refusals and await _is_unfinished(handle)):
            return
        if time.monotonic() >= deadline:
            hint = f"it was refused: {current.error}" if current.error else "check that a worker is running"
            raise UnknownRun(f"run {handle.id} has not arrived from the outbox in {seconds:g} s", hint=hint)


async def _is_unfinished(handle: AsyncRun) -> bool:
    try:
        return (await handle._session.summary(handle.id)).status not in FINAL
    except UnknownRun:
        return False
