"""Keeping the runs that `graft ui` has started or continued running while it is open.

The owner of a data directory exits once its runs only wait, and then their timers stop. `graft ui` is no owner, so it
keeps a call open, for which a daemon stays. If the owner exits anyway, as a foreground command does, it starts a daemon
and resumes the runs.
"""

from __future__ import annotations

from typing import Final

import trio

from graft.api.live_runs import live_among
from graft.api.protocol import Service
from graft.errors import GraftError
from graft.use_cases.connections.connection import Notify
from graft.use_cases.connections.detached_client import open_detached
from graft.use_cases.connections.location import Location
from graft.use_cases.cooperation.related_runs import RelatedRuns, resume_all

POLL_SECONDS: Final = 2.0


class RunKeeper:
    """The keeper of some runs, and of those that they start, until they finish."""

    def __init__(self, location: Location, notify: Notify) -> None:
        self._location = location
        self._notify = notify
        self._run_ids: set[str] = set()  # for the next poll
        self._added = trio.Event()

    def add(self, *run_ids: str) -> None:
        self._run_ids.update(run_ids)
        self._added.set()

    async def run(self) -> None:
        while True:
            await self._added.wait()
            self._added = trio.Event()
            try:
                async with open_detached(self._location, self._notify) as client:
                    while self._run_ids:
                        await self._poll(client)
            except GraftError as error:
                self._notify(f"warning: the runs that were started here may need a resume: {error.message}")

    async def _poll(self, service: Service) -> None:
        run_ids = self._run_ids
        self._run_ids = set()
        descendants = await RelatedRuns(service).descendants_outside_apps(run_ids)
        # The workers of an app keep its runs running.
        runs = {run.run_id: run for run in (*await live_among(service, run_ids), *descendants) if not run.app}
        kept = await resume_all(service, runs.values(), self._notify)
        kept += (run.run_id for run in runs.values() if not run.is_interrupted)
        self._run_ids.update(kept)
        if kept:
            await service.wait_many(kept[:1], POLL_SECONDS)
