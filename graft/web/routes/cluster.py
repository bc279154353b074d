"""The route for the state of the cluster. It also responds without a quorum, when it is needed most."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import frozen

from graft.api.membership import ClusterStatus, MemberView, RegionReport
from graft.api.resources import ResourceView
from graft.errors import NoQuorum
from graft.use_cases.explanations.inspection.records import build_from
from graft.web.routing import Call, Route


@frozen
class ClusterHealth:
    """The cluster as `member` sees it. `queued_steps` are waiting for a slot, a pool or machine resources."""

    name: str
    member: str
    leader: str | None
    has_quorum: bool
    term: int
    commit: int
    applied: int
    cluster_version: int
    graft_version: str
    store_used_bytes: int
    store_quota_bytes: int
    live_runs: int
    queued_steps: int
    warnings: tuple[str, ...]


@frozen
class ClusterMember:
    """A member of the cluster.

    Attributes:
        live: Null if it is unknown, because there is no quorum.
        lag: The number of log entries by which it trails the most advanced member, if known.
        lag_seconds: The age of a standby's recovery point, if known.
        missing_files: The number of stored files that a standby has yet to copy, if known.
        heard_seconds: The time since the leader last heard from it.
        slots: Its concurrency limit by node kind, where `*` is the total. `used` has the slots in use.
    """

    id: str
    role: str
    address: str
    zone: str
    region: str
    hourly_cost: float
    is_leader: bool
    live: bool | None
    draining: bool
    lag: int | None
    lag_seconds: float | None
    missing_files: int | None
    heard_seconds: float | None
    labels: Mapping[str, str]
    slots: Mapping[str, int]
    used: Mapping[str, int]


@frozen
class ClusterExecutor:
    """A configured executor, and the live members that can submit steps to it."""

    name: str
    members: list[str]


@frozen
class ClusterOverview:
    """The members and shared resources.

    Attributes:
        status: Null for a local data directory.
        resources: The pools, concurrency keys and machine resources with their queues, or null without a quorum.
    """

    status: ClusterHealth | None
    members: list[ClusterMember]
    resources: Sequence[ResourceView] | None
    executors: list[ClusterExecutor]


async def get_cluster(call: Call) -> ClusterOverview:
    """Return the members, leader, replication lag, pools, queues and executors."""
    status, members = await call.backend.status(), await call.backend.members()
    newest = max((member.match for member in members), default=0)
    return ClusterOverview(
        None if status is None else _health(status),
        [_member(member, status.leader if status else "", newest) for member in members],
        await _resources(call) if status is None or status.has_quorum else None,
        [
            ClusterExecutor(name, [member.id for member in members if member.live and name in member.executors])
            for name in sorted({name for member in members for name in member.executors})
        ],
    )


async def get_regions(call: Call) -> RegionReport:
    """Report which region losses the cluster and its blobs would survive."""
    return await call.backend.regions()


async def _resources(call: Call) -> Sequence[ResourceView] | None:
    try:
        async with call.backend.reading(call.caller) as reader:
            return await reader.resources()
    except NoQuorum:
        return None


def _health(status: ClusterStatus) -> ClusterHealth:
    return build_from(
        ClusterHealth,
        status,
        name=status.cluster,
        leader=status.leader or None,
        queued_steps=int(status.metrics.get("graft_steps_waiting", 0)),
    )


def _member(member: MemberView, leader: str, newest: int) -> ClusterMember:
    return build_from(
        ClusterMember,
        member,
        is_leader=member.id == leader,
        live=None if member.unknown else member.live,
        lag=newest - member.match if member.match else None,
    )


ROUTES = (
    Route("GET", "/cluster", get_cluster, "Cluster/Status"),
    Route("GET", "/cluster/regions", get_regions, "Cluster/Regions"),
)
