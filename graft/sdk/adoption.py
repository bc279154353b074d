"""Resuming the runs that are interrupted after a caller has called `graft.resume_runs`.

During a rolling restart, the old process still starts runs after the new one is up, and interrupts them when it exits.
Nothing announces that, so the engine polls. The poll also reveals that the owner of the data directory has exited,
which makes this engine take over.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import Final, NoReturn

import trio

from graft.api.live_runs import find_live
from graft.api.protocol import Service
from graft.api.run_query import IS_PAUSED
from graft.errors import Rejected, StorageError, UsageError

MIN_POLL_SECONDS: Final = 1.0
MAX_POLL_SECONDS: Final = 30.0
IDLE_FACTOR: Final = 20  # ratio of the pause to the duration of a poll, which grows with the number of unfinished runs


async def adopt_runs(
    service: Service, flows: Collection[str], resume: Callable[[str], Awaitable[object]], notify: Callable[[str], None]
) -> NoReturn:
    """Resume the interrupted runs of `flows`, which may change meanwhile. Raises Unreachable if the owner exits."""
    refused: set[str] = set()  # each is reported once
    while True:
        started_at = trio.current_time()
        interrupted = await _find_interrupted(service, flows)
        pause = IDLE_FACTOR * (trio.current_time() - started_at)
        refused.intersection_update(interrupted)
        for run_id in interrupted:
            if run_id in refused:
                continue
            try:
                await resume(run_id)
            except UsageError as error:
                refused.add(run_id)
                notify(f"warning: {error}")
            except Rejected, StorageError:  # the next poll tries again
                break
        await trio.sleep(min(max(pause, MIN_POLL_SECONDS), MAX_POLL_SECONDS))


async def _find_interrupted(service: Service, flows: Collection[str]) -> list[str]:
    """Return the ids of the interrupted runs, oldest first."""
    try:
        paused = await find_live(service, IS_PAUSED) if flows else ()
    except Rejected:  # a server that is starting or has no quorum
        return []
    return [run.run_id for run in reversed(paused) if run.name in flows and run.is_interrupted]
