"""Removal of jobs whose attempts have settled, including the orphans that a crash or `graft resolve` left behind.

Only the applied state decides what is removed. A settled job never becomes live again, so a member with a stale state
or no lease cannot remove one that its successor needs.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Container
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from graft.api.bundles import split_base
from graft.embedded.jobs.sessions import Session, Sessions
from graft.engine import jobs
from graft.engine.commands import ForgetJobs
from graft.engine.records import JobRecord
from graft.engine.scheduler.placement import has_executor
from graft.engine_driver.host import Host
from graft.environments.flow_base import base_directory
from graft.executors.interface import Unavailable

POLL_SECONDS: Final = 0.5
RETRY_SECONDS: Final = 60.0
LISTING_SECONDS: Final = 300.0
EXIT_SECONDS: Final = 15.0  # how long a stopping process waits for its own jobs to be removed
SHORT_EXIT_SECONDS: Final = 3.0  # and for unstarted ones or those of earlier processes, whose engine may be gone
EXPIRY_MS: Final = 7 * 86_400_000  # until a job that cannot be removed is forgotten

log = logging.getLogger("graft.executors")


class Reaper:
    """The task that removes jobs from their executor and store, and then deletes their records.

    Attributes:
        known: The session of each job that this process has handled, or None if the job was never staged.
        unstarted: The jobs that were cancelled before they started, and so can never run.
    """

    def __init__(self, host: Host, sessions: Sessions, nursery: trio.Nursery) -> None:
        self._host, self._sessions, self._nursery = host, sessions, nursery
        self.known: dict[str, Session | None] = {}
        self.unstarted: set[str] = set()
        self._removing: set[str] = set()
        self._retry_at: dict[str, float] = {}
        self._progress = trio.lowlevel.ParkingLot()

    async def run(self) -> None:
        self._nursery.start_soon(self._list_periodically)
        while True:
            await trio.sleep(POLL_SECONDS)
            self._poll()

    async def finish(self, *, everything: bool) -> None:
        """Remove what can be removed before the process exits. With `everything`, cancel live jobs too."""
        only_unstarted = self.known and self.known.keys() <= self.unstarted
        with trio.move_on_after(EXIT_SECONDS if self._sessions.all() and not only_unstarted else SHORT_EXIT_SECONDS):
            self._poll(everything=everything)
            while self._removing:
                await self._progress.park()
            for session in self._sessions.all():
                with suppress(Unavailable):
                    await session.transport.sweep()

    def _poll(self, *, everything: bool = False) -> None:
        state, now = self._host.engine.state, trio.current_time()
        settled = [key for key, job in state.jobs.items() if jobs.step_of(state, job) is None and self._is_mine(job)]
        # A submission of this member may have arrived after its successor had removed the job.
        forgotten = [key for key in self.known if everything or key not in state.jobs]
        batches = defaultdict[object, list[str]](list)
        for key in sorted({*settled, *forgotten} - self._removing):
            if self._retry_at.get(key, -math.inf) > now:
                continue
            job = state.jobs.get(key)
            if job is not None and 0 < job.settled_at < state.meta.wall - EXPIRY_MS and key not in self.known:
                log.warning("giving up on removing the job %s from the executor %s", key, job.executor)
                self.known[key] = None
            batch = self.known[key] if job is None or key in self.known else (job.executor, job.base, job.owner)
            batches[batch].append(key)
        for keys in batches.values():
            self._removing.update(keys)
            self._nursery.start_soon(self._remove, keys, None if keys[0] in self.known else state.jobs[keys[0]])

    def _is_mine(self, job: JobRecord) -> bool:
        """Return whether this member tracked a job last, or is the first that can replace the one that did."""
        members = self._host.engine.state.members.values()
        able = [
            member.id for member in members if member.live and not member.standby and has_executor(member, job.executor)
        ]
        return self._host.member == (job.member if job.member in able else min(able, default=""))

    async def _remove(self, keys: list[str], first: JobRecord | None) -> None:
        """Remove jobs of one session. `first` is the record of one of them if the session is not known."""
        try:
            with trio.fail_after(LISTING_SECONDS):
                session = self.known.get(keys[0]) if first is None else await self._reconnect(first)
                if session is not None:
                    for key in keys:
                        session.tracker.release(key)
                    await session.tracker.drain(*keys)
                await self._host.submitter.request(ForgetJobs(tuple(keys), **self._host.stamp()))
        except Exception as error:
            log.info("cannot remove %d jobs yet, such as %s: %r", len(keys), keys[0], error)
            self._retry_at |= dict.fromkeys(keys, trio.current_time() + RETRY_SECONDS)
        else:
            for key in keys:
                self.known.pop(key, None)
                self.unstarted.discard(key)
                self._retry_at.pop(key, None)
        finally:
            self._removing.difference_update(keys)
            self._progress.unpark_all()

    async def _reconnect(self, job: JobRecord) -> Session:
        is_local = self._host.environment.transport is None or job.is_local
        project = project_of(job.base) if is_local else None
        return await self._sessions.get(await self._sessions.resolve(job.executor, project), job.owner)

    async def _list_periodically(self) -> None:
        """Remove jobs without a record. Another owner's are left alone, since this store may be a copy."""

        async def recorded() -> Container[str]:
            await trio.lowlevel.checkpoint()
            return self._host.engine.state.jobs

        while True:
            await trio.sleep(LISTING_SECONDS)
            for session in self._sessions.all():
                if session.owner == jobs.owner_of(self._host.incarnation):
                    with suppress(Exception), trio.move_on_after(LISTING_SECONDS):  # the next round retries
                        await session.tracker.remove_orphans(recorded)


def project_of(base: str) -> Path:
    """Return the directory in which a local command looks for the executors of a run."""
    return Path() if split_base(base) else Path(base_directory(base))
