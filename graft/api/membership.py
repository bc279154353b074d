"""The protocol and records for cluster administration."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Protocol

from attrs import Factory, frozen


@frozen
class RegionLoss:
    """The effect of losing one region now, in addition to the members that are already down.

    Attributes:
        members: The members in the region.
        quorum: `survives` if the other voters would continue with every acknowledged write, `lost` if they are too few,
            or `unknown` if that depends on voters without a region.
        blobs: `survive` if every blob has a replica elsewhere, `at_risk` if some may not, `unknown` if that is not
            established, or `external` if they are in `storage.files`, whose location Graft does not know.
        notes: Explanations for the operator.
    """

    region: str
    members: tuple[str, ...]
    quorum: str
    blobs: str
    notes: tuple[str, ...] = ()


@frozen
class RegionReport:
    """The regions of a cluster. `leader_region` is the one that a majority of the voters prefer, or ""."""

    leader_region: str = ""
    losses: tuple[RegionLoss, ...] = ()


@frozen
class ClusterStatus:
    """The state of a cluster, as one member sees it.

    Attributes:
        role: The member's Raft role: `follower`, `candidate` or `leader`.
        leader: The name of the leader, or "" if none is known.
        commit: The highest log index known to be committed.
        state_hash: A checksum of the state at the log index `applied`.
        warnings: Messages for the operator.
        metrics: The samples of `/metrics`, keyed by name and labels.
        final_file_bytes: The size of the files that successful runs have left in their working directories.
    """

    cluster: str
    member: str
    role: str
    leader: str
    term: int
    first_index: int
    last_index: int
    commit: int
    applied: int
    state_hash: int
    cluster_version: int
    store_used_bytes: int
    store_quota_bytes: int
    has_quorum: bool
    graft_version: str
    live_runs: int
    warnings: tuple[str, ...] = ()
    metrics: Mapping[str, float] = Factory(dict)
    final_file_bytes: int = 0


@frozen
class MemberView:
    """A member of a cluster.

    Attributes:
        role: `voter`, `learner`, `executor` or `standby`.
        live: True if the replicated state lists the member as live.
        draining: True if it accepts no new work, because it was drained or is shutting down.
        match: The highest log index known to be replicated to it, or 0 if unknown.
        unknown: True if there is no quorum, so that `live` may be out of date.
        heard_seconds: The time since the leader last heard from it, or None if no leader reported that.
        resources: Its machine resources, in the units of `graft.plan.quantities`.
        taken: The part of `resources` that running steps hold.
        executors: The names of its configured executors.
        lag_entries: The number of log entries that a standby lacks. Like the next two, it is None if unknown.
        lag_seconds: The age of the newest point up to which a standby has every write and stored file.
        missing_files: The number of stored files that a standby has yet to copy.
        hourly_cost: Its `resources.hourly_cost`, or 0 if it declares none.
        host_failure: The reason why it cannot start worker hosts, and so takes no steps. It is empty if it can.
    """

    id: str
    incarnation: int
    role: str
    address: str
    live: bool
    draining: bool = False
    labels: Mapping[str, str] = Factory(dict)
    node_types: tuple[str, ...] = ()
    zone: str = ""
    slots: Mapping[str, int] = Factory(dict)
    used: Mapping[str, int] = Factory(dict)
    match: int = 0
    version: int = 0
    unknown: bool = False
    heard_seconds: float | None = None
    resources: Mapping[str, int] = Factory(dict)
    taken: Mapping[str, int] = Factory(dict)
    executors: tuple[str, ...] = ()
    region: str = ""
    hourly_cost: float = 0.0
    lag_entries: int | None = None
    lag_seconds: float | None = None
    missing_files: int | None = None
    host_failure: str = ""


@frozen
class FailoverProgress:
    """The state of a planned failover, with a message for the operator."""

    is_done: bool
    text: str


@frozen
class ChangeResult:
    """The result of a cluster change: the log index at which it took effect (0 if none), and a message."""

    index: int = 0
    text: str = ""


@frozen
class KeyStatus:
    """A member's keys for encryption at rest.

    Attributes:
        master_key: The provider and version of the master key, such as `vault:v2`. Empty if encryption is disabled.
        data_key: The id of the key that encrypts new records.
        key_count: The number of data keys, including those that only decrypt.
        created_at: When the data key was created, in milliseconds since the Unix epoch.
    """

    member: str
    master_key: str = ""
    data_key: str = ""
    key_count: int = 0
    created_at: int = 0


class MemberCapacity(Protocol):
    """The labels and machine resources that a member provides to steps."""

    @property
    def labels(self) -> Mapping[str, str]: ...

    @property
    def resources(self) -> Mapping[str, int]: ...


class Membership(Protocol):
    """The operations behind the `Cluster` gRPC service, which `graft.Client` documents.

    Methods raise RunConflict or UsageError for invalid requests, and Rejected or Unreachable for temporary failures.
    """

    async def status(self) -> ClusterStatus: ...
    async def members(self, *, stale: bool = False) -> tuple[MemberView, ...]: ...
    async def regions(self) -> RegionReport: ...
    async def add_member(self, member: str, address: str, role: str) -> ChangeResult: ...
    async def remove_member(self, member: str) -> ChangeResult: ...
    async def set_role(self, member: str, role: str) -> ChangeResult: ...

    async def transfer(self, target: str) -> ChangeResult:
        """Transfer leadership to `target`, or to a voter of the leader's choice if it is empty."""

    async def drain(self, member: str, *, undo: bool = False) -> ChangeResult: ...
    async def advance_failover(
        self, regions: Sequence[str], *, allow_missing_files: bool = False
    ) -> FailoverProgress: ...
    async def resume_firings(self) -> FailoverProgress: ...

    async def raise_version(self, version: int) -> ChangeResult:
        """Raise the cluster version. 0 selects the newest that all members support."""

    async def take_snapshot(self) -> ChangeResult: ...
    async def key_status(self) -> KeyStatus: ...
    async def rotate_keys(self) -> KeyStatus: ...

    def backup(self, *, with_files: bool = True) -> AsyncGenerator[bytes]:
        """Yield a backup of the state and the stored files that it refers to."""
