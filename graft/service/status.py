"""The status report that all `Membership` implementations share, and warnings about a stalled event loop."""

from __future__ import annotations

import logging
from typing import Final

import trio

from graft.api.membership import ClusterStatus
from graft.engine.driver.host import Host
from graft.interfaces import Clock
from graft.raft.driver.driver import RaftDriver
from graft.service.maintenance.early_removal import period_warnings
from graft.service.maintenance.store_space import SpaceMonitor
from graft.service.metrics import collect_metrics
from graft.service.queries.queues import count_unfinished
from graft.version import __version__

log = logging.getLogger("graft.cluster")

LOG_INTERVAL_SECONDS: Final = 30.0  # minimum interval between log messages


def warnings(driver: RaftDriver) -> tuple[str, ...]:
    """Return the warnings for `graft status`. A sole voter has none, since it holds no elections."""
    worst = driver.lateness.max_lag()
    if not worst or driver.is_alone:
        return ()
    member = driver.identity.member
    return (f"{member} got no CPU time for up to {worst:.2f} s in the last minute; other members may consider it dead",)


class StarvationLog:
    """A rate-limited logger for event loop stalls."""

    def __init__(self, driver: RaftDriver, clock: Clock) -> None:
        self._driver, self._clock = driver, clock
        self._quiet_until = float("-inf")
        self._times = 0
        driver.on_starved = self._report

    def _report(self, seconds: float) -> None:
        if self._driver.is_alone:
            return
        self._times += 1
        now = self._clock.monotonic()
        if now < self._quiet_until:
            return
        self._quiet_until = now + LOG_INTERVAL_SECONDS
        times = f" ({self._times} times since the last warning)" if self._times > 1 else ""
        self._times = 0
        log.warning(
            "this member got no CPU time for %.2f s%s, so it ignores missed heartbeats and does not start an "
            "election; see docs/operate/troubleshooting.md#fix-frequent-leader-elections",
            seconds,
            times,
        )


async def cluster_status(host: Host, space: SpaceMonitor, *, cluster: str, has_quorum: bool) -> ClusterStatus:
    """Build the member's status. `has_quorum` is true if it has recently heard from a majority."""
    usage = await trio.to_thread.run_sync(space.usage)
    raft = host.driver.status()  # after the last checkpoint, so that `applied` matches `state_hash`
    pool_warnings = host.orchestrator.assigner.undeclared_pools.warnings(host.engine.state)
    return ClusterStatus(
        cluster=cluster,
        member=raft.id,
        role=raft.role,
        leader=raft.leader or "",
        term=raft.term,
        first_index=raft.first,
        last_index=raft.last,
        commit=raft.commit,
        applied=raft.applied,
        state_hash=host.engine.state_hash(),
        cluster_version=raft.version,
        store_used_bytes=usage.used_bytes,
        store_quota_bytes=usage.quota_bytes,
        has_quorum=has_quorum,
        graft_version=__version__,
        live_runs=count_unfinished(host.engine.state),
        final_file_bytes=host.engine.state.meta.final_file_bytes,
        metrics=collect_metrics(host).summarize(),
        warnings=(*space.warnings(), *period_warnings(host), *warnings(host.driver), *pool_warnings),
    )
