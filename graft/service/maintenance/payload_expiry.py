"""Enforcement of `storage.retain_payloads_for` (`graft.engine.operations.expiry`).

The leader expires the rows, and each member then deletes its own log files. While the store is nearly full, payloads
expire early: otherwise one run that never ends would stop all others.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from typing import Final

import trio
from msgspec.structs import replace

from graft.engine.driver.host import Host
from graft.engine.driver.state.old_histories import due_histories, expiry_commands
from graft.engine.records import Run
from graft.errors import UsageError
from graft.plan.deployment import RETAIN_PAYLOADS_SECONDS
from graft.plan.types import parse_duration
from graft.service.maintenance.retention import CHECKPOINT_INTERVAL, GRACE_MS, INTERVAL_SECONDS
from graft.service.maintenance.store_space import SpaceMonitor
from graft.statuses import FINAL
from graft.storage.space import Level
from graft.worker.logs.store import LogStore

POLL_SECONDS: Final = 1.0  # between checks for a nearly full store
VARIABLE: Final = "GRAFT_STORAGE__RETAIN_PAYLOADS_FOR"


def local_retention_ms(environment: Mapping[str, str] = os.environ) -> int:
    """Return the retention for an embedded engine, which reads no settings but their variable. Raises UsageError."""
    if not (text := environment.get(VARIABLE)):
        return RETAIN_PAYLOADS_SECONDS * 1000
    try:
        return max(0, round(parse_duration(text) * 1000))
    except (ValueError, OverflowError):
        raise UsageError(f"{VARIABLE} is not a duration: {text[:80]!r}", hint="use one such as 1h or 7d") from None


class PayloadExpiry:
    """A member's expiry tasks. A `retention_ms` of 0 retains payloads until their run is removed."""

    def __init__(self, host: Host, space: SpaceMonitor, retention_ms: int = RETAIN_PAYLOADS_SECONDS * 1000) -> None:
        self._host = host
        self._space = space
        self.retention_ms = retention_ms
        self._logs = LogStore(host.environment.log_directory)
        self._logs_expired_at: dict[int, int] = {}  # by live run: the `Run.logs_expired_at` that has been acted on

    # The leader

    async def lead(self) -> None:
        """Expire payloads periodically while this member is the leader. Raises Rejected."""
        last_pass = -math.inf
        while True:
            is_short = self._space.level >= Level.WARNING
            if self.retention_ms and (is_short or trio.current_time() >= last_pass + INTERVAL_SECONDS):
                age_ms = GRACE_MS if is_short else max(GRACE_MS, self.retention_ms)
                await self.expire(self._host.orchestrator.time.clock() - age_ms)
                last_pass = trio.current_time()
            await trio.sleep(POLL_SECONDS)

    async def expire(self, cutoff: int) -> None:
        """Expire the histories of live runs that were deleted by `cutoff` (Unix ms). Raises Rejected."""
        runs = self._host.engine.state.runs.values()
        for run in [run for run in runs if run.expired_histories < run.old_histories]:
            await trio.lowlevel.checkpoint()
            await self._expire_run(run.no, cutoff)

    async def _expire_run(self, number: int, cutoff: int) -> None:
        host = self._host
        while (run := host.engine.state.runs.get(number)) is not None and run.status not in FINAL:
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
        while True:
            await trio.sleep(INTERVAL_SECONDS)
            await self.delete_logs()

    async def delete_logs(self) -> None:
        runs = [run for run in self._host.engine.state.runs.values() if run.logs_expired_at]
        expired_at = {run.no: run.logs_expired_at for run in runs}
        for run in runs:
            if self._logs_expired_at.get(run.no) != expired_at[run.no]:
                await self._delete_logs_of(run)
        self._logs_expired_at = expired_at

    async def _delete_logs_of(self, run: Run) -> None:
        """Delete the old logs of steps that no longer exist. The flow's own log spans its restarts, and stays."""
        paths = await trio.to_thread.run_sync(self._logs.paths_older_than, run.id, run.logs_expired_at / 1000)
        for start in range(0, len(paths), CHECKPOINT_INTERVAL):
            if run.no not in self._host.engine.state.runs:
                return  # it has finished, and may have been removed
            batch = paths[start : start + CHECKPOINT_INTERVAL]
            obsolete = [path for path in batch if self._host.paths.find(run.no, path) is None]
            await trio.to_thread.run_sync(self._logs.delete, run.id, obsolete)
