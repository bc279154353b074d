"""Recovery from permanent quorum loss, by turning one data directory into a new cluster (`graft recover`).

This is an offline, manual operation; see `graft.raft.membership.recovery` for the risks. The directory gets a new
cluster id, so that any old members that return are rejected instead of causing split brain.

Unless the survivor was part of every quorum, its log may lack committed entries, so the engine gets the protection of a
forced failover (`graft.engine.failover`). The directory cannot be served until that has been applied.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

import trio
from attrs import evolve, frozen

from graft import raft
from graft.engine.commands import CLUSTER_VERSION, ForceFailover
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.host import Host
from graft.errors import Rejected, UsageError
from graft.interfaces import Store
from graft.member.server.identity import DirectoryIdentity, check_can_start, cluster_id, load_identity, save_identity
from graft.member.server.restore import Protection
from graft.platform.system import SystemClock, SystemEntropy
from graft.raft.driver import Founding
from graft.raft.events import MembershipChange
from graft.service.queries.history import FILES
from graft.storage import SnapshotDirectory, open_store
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import Layout

RECOVER_SECONDS = 60.0


@frozen
class RecoveryPreview:
    """A preview of a recovery, which would drop the `lost` members.

    The directory with the highest `(last_term, last)` has the most complete log.
    """

    cluster: str
    member: str
    lost: tuple[str, ...]
    last_term: int
    last: int
    runs: int
    live_runs: int
    may_lose_entries: bool = True


@frozen
class RecoveryResult:
    """The result of a recovery: the new `cluster` id, the `lost` members and the `applied` log index.

    `protection` is None if no committed entry was lost, or if the operator declared so.
    """

    cluster: str
    member: str
    lost: tuple[str, ...]
    applied: int
    protection: Protection | None


def preview_recovery(directory: Path) -> RecoveryPreview:
    """Preview `recover`. Raises the same errors, including StoreHeld if the member is running."""
    identity = require_identity(directory)
    store = open_store(directory, command="graft recover")
    try:
        host = make_host(directory, identity, store)
        lost = _other_members(directory, identity, host)
        status, view = host.driver.status(), host.view
        runs, live = sum(1 for _ in view.heads()), len(view.live_runs())
        may_lose = _may_lose_entries(identity, host)
        return RecoveryPreview(
            identity.cluster, identity.member, lost, status.last_term, status.last, runs, live, may_lose
        )
    finally:
        store.close()


def require_identity(directory: Path) -> DirectoryIdentity:
    """Load the directory's identity. Raises UsageError if it does not belong to a cluster."""
    if not directory.is_dir():
        raise UsageError(f"there is no directory {directory}", hint="specify a member's data directory")
    identity = load_identity(directory)
    if identity is None or not identity.cluster or not (identity.fenced_by or Layout(directory).store.exists()):
        raise UsageError(
            f"{directory} does not belong to a cluster",
            hint="specify the data directory of a member whose cluster has lost its quorum",
        )
    return identity


def make_host(directory: Path, identity: DirectoryIdentity, store: Store) -> Host:
    environment = MemberEnvironment(
        Founding(identity.member, ()),
        store,
        SystemClock(),
        SystemEntropy(),
        snapshots=SnapshotDirectory(Layout(directory).snapshots),
        config=raft.Config(id=identity.member, max_version=CLUSTER_VERSION),
        blobs=BlobDirectory(directory / FILES),
    )
    return Host(environment, Capacity(()))


def _other_members(directory: Path, identity: DirectoryIdentity, host: Host) -> tuple[str, ...]:
    """Return the other members. Raises UsageError if recovery is impossible or unnecessary."""
    configuration = host.driver.configuration
    local = next((member for member in configuration.members if member.id == identity.member), None)
    if local is None or local.role != "voter":
        raise UsageError(
            f"{identity.member} is not a voter, so it may be missing acknowledged writes",
            hint="recover the directory of a voter; for a standby, use `graft failover --force`",
        )
    others = tuple(member.id for member in configuration.members if member.id != local.id)
    if not (others or configuration.joint or identity.recovering):
        raise UsageError(
            f"{directory} is already a single-member cluster ({identity.cluster}); nothing to recover",
            hint="start it with `graft serve`",
        )
    return others


def _may_lose_entries(identity: DirectoryIdentity, host: Host) -> bool:
    """Return whether the other voters could commit an entry without this one. Of two voters, every quorum has both."""
    return identity.recovering or host.driver.configuration.joint or _count_voters(host) > 2


def _count_voters(host: Host) -> int:
    return sum(member.role == "voter" for member in host.driver.configuration.members)


def successor_identity(identity: DirectoryIdentity, host: Host) -> DirectoryIdentity:
    """Return the identity of this directory as the founder of a new cluster."""
    local = raft.RaftMember(identity.member, host.driver.identity.incarnation, "voter")
    cluster = cluster_id(identity.cluster.rpartition("-")[0], [local], host.incarnation)
    return DirectoryIdentity(local.id, local.incarnation, cluster, (local,), superseded=identity.superseded)


async def recover(directory: Path, *, is_current: bool = False) -> RecoveryResult:
    """Make this directory the sole member of a new cluster. Raises UsageError, StorageError or Rejected.

    `is_current` declares that its log has every committed entry, so that no step is uncertain and nothing is paused.
    """
    identity = require_identity(directory)
    store = open_store(directory, command="graft recover")
    try:
        host = make_host(directory, identity, store)
        lost = _other_members(directory, identity, host)
        check_can_start(evolve(identity, recovering=False))
        should_protect = not is_current and _may_lose_entries(identity, host)
        new_identity = successor_identity(identity, host)
        # The new id comes first. Otherwise a crash would let it lead under the old one, which the old members accept.
        save_identity(directory, evolve(new_identity, recovering=should_protect))
        try:
            with trio.fail_after(RECOVER_SECONDS):
                await become_sole_member(host, lost, should_protect=should_protect)
        except Rejected:
            if _count_voters(host) > 1:  # nothing was forced
                save_identity(directory, identity)
            raise
        save_identity(directory, new_identity)
        protection = Protection.of(host.engine.state) if should_protect else None
        return RecoveryResult(new_identity.cluster, identity.member, lost, host.driver.applied, protection)
    finally:
        store.close()


async def become_sole_member(host: Host, others: Collection[str], *, should_protect: bool) -> int:
    """Force out the `others`, and return the time of the old cluster's last entry. Can be repeated after a crash.

    They stay as non-voters until the engine is protected, since local commands can open a single-member store. If the
    cluster version is too old for that, they leave first, because it can be raised only with every member's consent.
    """
    driver = host.driver

    async def remove_others() -> None:
        for member in filter(driver.configuration.find, others):
            await driver.change_members(MembershipChange("remove", member))

    last_entry_time = 0
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(driver.run)
            if not driver.identity.sole:
                members = tuple(
                    raft.RaftMember(member.id, member.incarnation, "executor" if member.id in others else "voter")
                    for member in driver.configuration.members
                )
                await driver.recover_quorum(raft.Configuration(members))
            while not driver.leads:
                await driver.wait_role()
            await driver.read_index()
            last_entry_time = host.engine.state.meta.clock
            if should_protect:
                if driver.version < ForceFailover.since_version:
                    await remove_others()
                    await driver.raise_version(ForceFailover.since_version)
                host.orchestrator.time.start_term()
                await host.propose(ForceFailover(**host.stamp()))
            await remove_others()
            nursery.cancel_scope.cancel()
    except* Rejected as group:
        raise group.exceptions[0] from None  # noqa: ASYNC123 - there is only one
    return last_entry_time
