"""The Raft and engine metrics of a member, for `/metrics` and `graft status --json`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from graft import raft
from graft.engine.driver.host import Host
from graft.interfaces import Counter, Gauge
from graft.observability.instruments import Reading, measure
from graft.service.maintenance.retention import removes_early
from graft.service.queries.queues import count_unfinished

if TYPE_CHECKING:
    from graft.observability.prometheus import MemberCollector


def _slots(host: Host) -> Mapping[str, float]:
    record = host.engine.state.members.get(host.member)
    return record.own_slots if record is not None else {}


def _queued_steps(host: Host) -> int:
    """Count the queued steps in memory, and one for each line in which a run on disk waits."""
    state = host.engine.state
    return len(state.queue) + sum(lane.size for lane in state.lanes.values() if lane.kind == "slot")


def _voters(status: raft.Status) -> list[str]:
    return [member.id for member in status.configuration.members if member.role == "voter"]


RAFT_METRICS: Final[tuple[Reading[raft.Status], ...]] = (
    Reading(Gauge("graft_raft_has_leader", "Whether a leader is known."), lambda raft: raft.leader is not None),
    Reading(Gauge("graft_raft_term", "Current Raft term."), lambda raft: raft.term),
    Reading(Gauge("graft_raft_log_first_index", "First retained log index."), lambda raft: raft.first),
    Reading(Gauge("graft_raft_log_last_index", "Last log index."), lambda raft: raft.last),
    Reading(Gauge("graft_raft_durable_index", "Last index synced to this member's disk."), lambda raft: raft.durable),
    Reading(Gauge("graft_raft_commit_index", "Last committed index."), lambda raft: raft.commit),
    Reading(Gauge("graft_raft_applied_index", "Last index applied on this member."), lambda raft: raft.applied),
    Reading(Gauge("graft_raft_version", "The cluster's version."), lambda raft: raft.version),
    Reading(Gauge("graft_raft_members", "Number of members."), lambda raft: len(raft.configuration.members)),
    Reading(Gauge("graft_raft_voters", "Number of voters."), lambda raft: len(_voters(raft))),
    Reading(Gauge("graft_raft_is_voter", "Whether this member is a voter."), lambda raft: raft.id in _voters(raft)),
    Reading(
        Gauge("graft_raft_follower_lag_entries", "Replication lag of a follower; leader only.", ("peer",)),
        lambda raft: {peer.id: max(0, raft.last - peer.match) for peer in raft.followers},
    ),
)

HOST_METRICS: Final[tuple[Reading[Host], ...]] = (
    Reading(Gauge("graft_raft_leads", "Whether this member is the leader."), lambda host: host.driver.leads),
    Reading(
        Gauge("graft_loop_late_seconds", "Maximum event loop lag in the last minute."),
        lambda host: host.driver.lateness.max_lag(),
    ),
    Reading(
        Counter("graft_snapshots_installed_total", "Snapshots received from other members."),
        lambda host: host.snapshots_installed,
    ),
    Reading(
        Gauge("graft_runs_live", "Unfinished runs in the cluster."),
        lambda host: count_unfinished(host.engine.state),
    ),
    Reading(
        Gauge("graft_steps_waiting", "Queued steps in the cluster."),
        _queued_steps,
    ),
    Reading(Gauge("graft_steps_running", "Attempts running on this member."), lambda host: host.running),
    Reading(
        Gauge("graft_node_attempts_running", "Attempts running on this member, by node kind.", ("kind",)),
        lambda host: host.attempts.count_running_by_kind(),
    ),
    Reading(Gauge("graft_store_removes_early", "Whether task runs are kept for less time, for space."), removes_early),
    Reading(Gauge("graft_slots", "Concurrency limit by node kind; * is the total.", ("kind",)), _slots),
)


def collect_metrics(host: Host) -> MemberCollector:
    from graft.observability.prometheus import MemberCollector  # lazy: most processes never export metrics

    return MemberCollector(
        measure(RAFT_METRICS, host.driver.status()) | measure(HOST_METRICS, host), host.environment.instruments
    )
