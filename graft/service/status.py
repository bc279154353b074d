"""The status report that all `Membership` implementations share."""

from __future__ import annotations

import trio

from graft.api.membership import ClusterStatus
from graft.engine_driver.host import Host
from graft.maintenance.store_space import SpaceMonitor
from graft.service import starvation
from graft.service.metrics import collect_metrics
from graft.version import __version__


async def cluster_status(host: Host, space: SpaceMonitor, *, cluster: str, has_quorum: bool) -> ClusterStatus:
    """Build the member's status. `has_quorum` is true if it has recently heard from a majority."""
    usage = await trio.to_thread.run_sync(space.usage)
    raft = host.driver.status()  # after the last checkpoint, so that `applied` matches `state_hash`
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
        live_runs=len(host.engine.state.live_runs()),
        metrics=collect_metrics(host).summarize(),
        warnings=(*space.warnings(), *starvation.warnings(host.driver)),
    )
