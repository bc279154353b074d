"""Recovery from permanent quorum loss, by turning one data directory into a new cluster (`graft recover`).

This is an offline, manual operation; see `graft.raft.membership.recovery` for the risks. The directory gets a new
cluster id, so that any old members that return are rejected instead of causing split brain.
"""

from __future__ import annotations

from pathlib import Path

import trio
from attrs import frozen

from graft import raft
from graft.blobs import BlobDirectory
from graft.engine.commands import CLUSTER_VERSION
from graft.engine_driver.environment import MemberEnvironment, Offer
from graft.engine_driver.host import Host
from graft.errors import Rejected, UsageError
from graft.interfaces import Store
from graft.queries.history import FILES
from graft.raft_driver import Founding, RaftDriver
from graft.server.identity import DirectoryIdentity, check_can_start, cluster_id, load_identity, save_identity
from graft.storage import SnapshotDirectory, open_store
from graft.storage.directory import Layout
from graft.system import SystemClock, SystemEntropy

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


@frozen
class RecoveryResult:
    """The result of a recovery: the new `cluster` id, the `lost` members and the `applied` log index."""

    cluster: str
    member: str
    lost: tuple[str, ...]
    applied: int


def preview_recovery(directory: Path) -> RecoveryPreview:
    """Preview `recover`. Raises the same errors, including StoreHeld if the member is running."""
    identity = require_identity(directory)
    store = open_store(directory, command="graft recover")
    try:
        host = make_host(directory, identity, store)
        lost = _other_members(directory, identity, host)
        status, view = host.driver.status(), host.view
        runs, live = sum(1 for _ in view.heads()), len(view.live_runs())
        return RecoveryPreview(identity.cluster, identity.member, lost, status.last_term, status.last, runs, live)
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
    site = MemberEnvironment(
        Founding(identity.member, ()),
        store,
        SystemClock(),
        SystemEntropy(),
        snapshots=SnapshotDirectory(Layout(directory).snapshots),
        config=raft.Config(id=identity.member, max_version=CLUSTER_VERSION),
        blobs=BlobDirectory(directory / FILES),
    )
    return Host(site, Offer(()))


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
    if not others and not configuration.joint:
        raise UsageError(
            f"{directory} is already a single-member cluster ({identity.cluster}); nothing to recover",
            hint="start it with `graft serve`",
        )
    return others


def successor_identity(identity: DirectoryIdentity, host: Host) -> DirectoryIdentity:
    """Return the identity of this directory as the founder of a new cluster."""
    local = raft.RaftMember(identity.member, host.driver.identity.incarnation, "voter")
    cluster = cluster_id(identity.cluster.rpartition("-")[0], [local], host.incarnation)
    return DirectoryIdentity(local.id, local.incarnation, cluster, (local,), superseded=identity.superseded)


async def recover(directory: Path) -> RecoveryResult:
    """Make this directory the sole member of a new cluster. Raises UsageError, StorageError or Rejected."""
    identity = require_identity(directory)
    store = open_store(directory, command="graft recover")
    try:
        host = make_host(directory, identity, store)
        lost = _other_members(directory, identity, host)
        check_can_start(identity)
        new_identity = successor_identity(identity, host)
        with trio.fail_after(RECOVER_SECONDS):
            async with trio.open_nursery() as nursery:
                await nursery.start(host.driver.run)
                await _force_sole_member(directory, identity, new_identity, host.driver)
                await host.driver.read_index()
                nursery.cancel_scope.cancel()
        return RecoveryResult(new_identity.cluster, identity.member, lost, host.driver.applied)
    except* Rejected as group:
        raise group.exceptions[0] from None  # noqa: ASYNC123 - there is only one
    finally:
        store.close()


async def _force_sole_member(
    directory: Path, identity: DirectoryIdentity, new_identity: DirectoryIdentity, driver: RaftDriver
) -> None:
    """Persist the new cluster id, then force the new configuration.

    After a crash in between, the member just waits and can be recovered again. In the opposite order it would lead
    under the old id, and the old members would accept it.
    """
    save_identity(directory, new_identity)
    try:
        await driver.recover_quorum(raft.Configuration(new_identity.founders))
    except Rejected:
        save_identity(directory, identity)
        raise
