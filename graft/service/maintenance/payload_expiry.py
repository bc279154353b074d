"""Enforcement of `storage.retain_payloads_for` (`graft.engine.operations.expiry`).

The leader expires the rows, and each member then deletes its own log files. While the store is nearly full, payloads
expire early: otherwise one run that never ends would stop all others.
"""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final

import trio
from msgspec.structs import replace

from graft.engine.backlog import rows
from graft.engine.driver.host import Host
from graft.engine.driver.state.old_histories import due_histories, expiry_commands
from graft.engine.records import Run
from graft.errors import UsageError
from graft.plan.deployment import RETAIN_PAYLOADS_SECONDS
from graft.plan.types import parse_duration_seconds
from graft.service.maintenance.retention import CHECKPOINT_INTERVAL, GRACE_MS, INTERVAL_SECONDS
from graft.service.maintenance.store_space import SpaceMonitor
from graft.storage.space import Level
from graft.utilities.caches import LruCache
from graft.worker.logs.store import LogStore

IDLE_FACTOR: Final = 10  # ratio of idle time to the time of a pass
POLL_SECONDS: Final = 1.0  # between checks for a nearly full store
REMEMBERED_RUNS: Final = 10_000
VARIABLE: Final = "GRAFT_STORAGE__RETAIN_PAYLOADS_FOR"


def local_retention_ms(environment: Mapping[str, str] = os.environ) -> int:
    """Return the retention for an embedded engine, which reads no settings but their variable. Raises UsageError."""
    if not (text := environment.get(VARIABLE)):
        return RETAIN_PAYLOADS_SECONDS * 1000
    try:
        return max(0, round(parse_duration_seconds(text) * 1000))
    except ValueError, OverflowError:
        raise UsageError(f"{VARIABLE} is not a duration: {text[:80]!r}", hint="use one such as 1h or 7d") from None


def _next_pass(started_at: float) -> float:
    """Return when to repeat a pass that has just ended, so that long passes take a bounded share of the time."""
    now = trio.current_time()
    return now + max(INTERVAL_SECONDS, IDLE_FACTOR * (now - started_at))


class PayloadExpiry:
    """A member's expiry tasks. A `retention_ms` of 0 retains payloads until their run is removed."""

    def __init__(self, host: Host, space: SpaceMonitor, retention_ms: int = RETAIN_PAYLOADS_SECONDS * 1000) -> None:
        self._host = host
        self._space = space
        self.retention_ms = retention_ms
        self._logs = LogStore(host.environment.log_directory)
        # By run: the `Run.logs_expired_at` that has been acted on.
        self._logs_expired_at = LruCache[int, int](REMEMBERED_RUNS)

    def _restarted_runs(self) -> Iterator[Run]:
        """Yield the unfinished runs with old histories. One that wakes in the meantime is left to the next pass."""
        host = self._host
        # Using the census would make every engine maintain it at each transition, although this pass is rare.
        resident = [number for number, run in host.engine.state.runs.items() if run.old_histories]
        for number in chain(resident, map(rows.run_of, host.view.index(rows.OLD_HISTORIES))):
            if (run := host.engine.state.unfinished_run(number)) is not None:
                yield run

    # The leader

    async def lead(self) -> None:
        """Expire payloads periodically while this member is the leader. Raises Rejected."""
        next_pass = -math.inf
        while True:
            is_short = self._space.level >= Level.WARNING
            if self.retention_ms and (is_short or trio.current_time() >= next_pass):
                started_at = trio.current_time()
                age_ms = GRACE_MS if is_short else max(GRACE_MS, self.retention_ms)
                await self.expire(self._host.orchestrator.time.clock() - age_ms)
                next_pass = _next_pass(started_at)
            await trio.sleep(POLL_SECONDS)

    async def expire(self, cutoff: int) -> None:
        """Expire the histories of live runs that were deleted by `cutoff` (Unix ms). Raises Rejected."""
        for run in self._restarted_runs():
            await trio.lowlevel.checkpoint()
            if run.expired_histories < run.old_histories:
                await self._expire_run(run.no, cutoff)

    async def _expire_run(self, number: int, cutoff: int) -> None:
        host = self._host
        while (run := host.engine.state.unfinished_run(number)) is not None:
            if not (histories := due_histories(host.view, run, cutoff)):
                return
            for command in expiry_commands(host.view, run, histories):
                if not (command.events or command.values or command.answers or command.is_last):
                    await trio.lowlevel.checkpoint()
                elif (await host.propose(replace(command, **host.stamp()))).refused:
                    return  # the run has finished

    # Every member

    async def run(self) -> None:
        """Delete this member's expired log files periodically, until cancelled."""
        started_at = trio.current_time()
        while True:
            await trio.sleep_until(_next_pass(started_at))
            started_at = trio.current_time()
            await self.delete_logs()

    async def delete_logs(self) -> None:
        for run in self._restarted_runs():
            await trio.lowlevel.checkpoint()
            expired_at = run.logs_expired_at
            if expired_at and self._logs_expired_at.get(run.no) != expired_at:
                await self._delete_logs_of(run)
                self._logs_expired_at.put(run.no, expired_at)

    async def _delete_logs_of(self, run: Run) -> None:
        """Delete the old logs of steps that no longer exist. The flow's own log spans its restarts, and stays."""
        paths = await trio.to_thread.run_sync(self._logs.paths_older_than, run.id, run.logs_expired_at / 1000)
        for start in range(0, len(paths), CHECKPOINT_INTERVAL):
            if self._host.engine.state.unfinished_run(run.no) is None:
                return  # it has finished, and may have been removed
            batch = paths[start : start + CHECKPOINT_INTERVAL]
            obsolete = [path for path in batch if self._host.paths.find(run.no, path) is None]
            await trio.to_thread.run_sync(self._logs.delete, run.id, obsolete)
