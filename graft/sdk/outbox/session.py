"""The outbox's part of a `CallerSession`: starting a batch of rows, and waiting until one has been started."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import trio

from graft.api.protocol import Service
from graft.api.runs import RunSummary
from graft.api.starts import TOKEN_PREFIX, Start, without_current_trace
from graft.client.failover import is_transient
from graft.errors import GraftError, UnknownRun
from graft.sdk.start_order import split_into_rounds
from graft.usercode.start_warnings import describe_absorbed_row, describe_row_with_other_params

FIRST_POLL_SECONDS: Final = 0.02
MAX_POLL_SECONDS: Final = 0.5

RelayedStart = tuple[Start, dict[str, bytes]]
"""A start with a token, and the blobs of its params."""


async def start_batch(
    service: Service, batch: Sequence[RelayedStart], warn: Callable[[str], Awaitable[None]]
) -> dict[str, GraftError]:
    """Start runs, and return the refusals by token. Raises the error if Graft is unavailable.

    Starts that may share a key, an alias or an id keep their order. The others are concurrent.
    """
    refusals: dict[str, GraftError] = {}
    outages: list[GraftError] = []

    async def submit(start: Start, blobs: dict[str, bytes]) -> None:
        try:
            if blobs:
                await service.send_values(blobs)
            outcome = await service.submit_start(without_current_trace(start))
            if outcome.found_begun_task:
                await warn(f"warning: {describe_absorbed_row(start.plan.name)}")
            if outcome.found_other_params:
                await warn(f"warning: {describe_row_with_other_params(start.plan.name)}")
        except GraftError as error:
            if is_transient(error):
                outages.append(error)
            else:
                refusals[start.token] = error

    starts = [(start.plan, start.params, start.alias or start.coalesce or str(start.run_id)) for start, _ in batch]
    for positions in split_into_rounds(starts):
        async with trio.open_nursery() as nursery:
            for position in positions:
                nursery.start_soon(submit, *batch[position])
        if outages:
            raise outages[0]
    return refusals


async def wait_for_token(service: Service, token: str, seconds: float) -> RunSummary | None:
    """Return the run that has a token, or None if there is none after `seconds`."""
    deadline = trio.current_time() + seconds
    interval = FIRST_POLL_SECONDS
    while True:
        with suppress(UnknownRun):
            return await service.summary(TOKEN_PREFIX + token)
        if trio.current_time() >= deadline:
            return None
        await trio.sleep_until(min(deadline, trio.current_time() + interval))
        interval = min(MAX_POLL_SECONDS, 1.5 * interval)
