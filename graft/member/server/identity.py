"""The identity of a data directory: its member name, incarnation and cluster.

`member.json` is written before the first vote, and updated once the cluster id is known. A directory created by `graft
run` has no identity until it is first served, when it becomes a single-member cluster.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from hashlib import blake2b
from pathlib import Path
from typing import Final

from attrs import evolve, frozen

from graft import raft
from graft.config import Settings
from graft.config.consistency import is_single_node
from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.interfaces import Store
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory
from graft.platform.system import SystemEntropy
from graft.raft.driver.bootstrap import adopt, is_of_many, sole_member
from graft.storage.failures import translate

FILE: Final = "member.json"
FORMAT: Final = 1
OPTIONAL_FIELDS: Final = ("superseded", "promoting_from", "recovering", "fenced_by", "rejoins_as", "is_imported")
LOST_HINT: Final = (
    "start with an empty data directory and join again, or restore a backup if this was the only member; "
    "without the file this member cannot tell which cluster it belongs to"
)


@frozen
class DirectoryIdentity:
    """The contents of `member.json`.

    Attributes:
        founders: The initial members, from which the cluster id is derived.
        agreed: The sorted founder names that this directory has proposed and is bound to.
        forgot: If set, a description of the data loss that makes the directory unusable.
        met: Peer addresses at the time of joining, for use until the log has been read.
        superseded: The earlier clusters that forced failovers have replaced, oldest first.
        promoting_from: During a forced failover, the time up to which the old log is known (Unix ms).
        fenced_by: The address of the member that reported `cluster` as superseded.
        rejoins_as: The role in which a formerly fenced member joins, regardless of its settings.
        recovering: Whether `graft recover` has yet to protect the runs.
        is_imported: Whether the data comes from `graft restore` or `graft run`, and has yet to be served.
    """

    member: str
    incarnation: int
    cluster: str = ""
    founders: tuple[raft.RaftMember, ...] = ()
    agreed: tuple[str, ...] = ()
    forgot: str = ""
    met: tuple[str, ...] = ()
    superseded: tuple[str, ...] = ()
    promoting_from: int = 0
    fenced_by: str = ""
    rejoins_as: str = ""
    recovering: bool = False
    is_imported: bool = False


def cluster_id(name: str, founders: Iterable[raft.RaftMember], nonce: int = 0) -> str:
    """Derive a unique cluster id from the founders' data directories.

    Recovery passes a random `nonce` to get a new id for an existing directory.
    """
    members = sorted((founder.id, founder.incarnation) for founder in founders)
    seed = (name, members, nonce) if nonce else (name, members)
    return f"{name}-{blake2b(repr(seed).encode(), digest_size=8).hexdigest()}"


def load_identity(directory: Path) -> DirectoryIdentity | None:
    """Read `member.json`, if it exists. Raises StoreCorrupt if it is malformed."""
    path = directory / FILE
    try:
        fields = json.loads(path.read_bytes())
        founders = tuple(raft.RaftMember(id, int(incarnation)) for id, incarnation in fields["founders"])
        agreed = tuple(str(name) for name in fields.get("agreed", ()))
        member, incarnation, cluster = str(fields["member"]), int(fields["incarnation"]), str(fields["cluster"])
        met = tuple(str(address) for address in fields.get("met", ()))
        return DirectoryIdentity(
            member,
            incarnation,
            cluster,
            founders,
            agreed,
            str(fields.get("forgot", "")),
            met,
            tuple(map(str, fields.get("superseded", ()))),
            int(fields.get("promoting_from", 0)),
            str(fields.get("fenced_by", "")),
            str(fields.get("rejoins_as", "")),
            bool(fields.get("recovering")),
            bool(fields.get("is_imported")),
        )
    except FileNotFoundError:
        return None
    except OSError as error:
        raise translate(error, path) from error
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise StoreCorrupt(
            f"{path} is damaged: {error}",
            hint=LOST_HINT,
        ) from error


def save_identity(directory: Path, identity: DirectoryIdentity) -> None:
    """Write `member.json` atomically and durably. Raises StorageError."""
    fields = {
        "format": FORMAT,
        "member": identity.member,
        "incarnation": identity.incarnation,
        "cluster": identity.cluster,
        "founders": [[founder.id, founder.incarnation] for founder in identity.founders],
        "agreed": list(identity.agreed),
        "forgot": identity.forgot,
        "met": list(identity.met),
    }
    fields |= {name: value for name in OPTIONAL_FIELDS if (value := getattr(identity, name))}
    path, temporary = directory / FILE, directory / (FILE + ".new")
    try:
        with open(temporary, "wb") as file:
            file.write(json.dumps(fields, indent=1).encode() + b"\n")
            file.flush()
            sync_file(file.fileno())
        os.replace(temporary, path)
        sync_directory(directory)
    except OSError as error:
        raise translate(error, path) from error


def data_loss_error(reason: str) -> StorageError:
    """Return the fatal error for a directory that has lost acknowledged writes."""
    return StorageError(
        f"this data directory has lost acknowledged writes: {reason}",
        hint="empty it, and the member will rejoin and catch up from the others. A directory restored from an "
        "older copy must not vote, or committed data could be lost",
    )


def check_no_data_loss(identity: DirectoryIdentity) -> None:
    """Raise StorageError if the directory is known to have been rolled back."""
    if identity.forgot:
        raise data_loss_error(identity.forgot)


def check_not_fenced(identity: DirectoryIdentity) -> None:
    """Raise UsageError if a forced failover has superseded the directory's cluster."""
    if identity.fenced_by:
        raise UsageError(
            f"{identity.member} is fenced: a forced failover replaced its cluster with that of {identity.fenced_by}",
            hint="run `graft failover REGION --rejoin` with its settings and the new primary's region, then start it",
        )


def check_can_start(identity: DirectoryIdentity) -> None:
    """Raise UsageError if the directory is fenced, or in the middle of a forced failover or a recovery."""
    check_not_fenced(identity)
    if identity.recovering:
        hint = "repeat the `graft recover --yes` command"
        raise UsageError(f"the recovery of {identity.member} was interrupted", hint=hint)
    if identity.promoting_from:
        hint = "repeat the `graft failover --force` command"
        raise UsageError(f"the forced failover to {identity.member} was interrupted", hint=hint)


def check_name(identity: DirectoryIdentity, expected: str, directory: Path) -> None:
    """Raise UsageError if the configured `node_id` does not match the directory."""
    if expected and identity.member != expected:
        raise UsageError(
            f"{directory} belongs to the member {identity.member}, but node_id is {expected}",
            hint="set node_id to that name, or use an empty data directory",
        )


def assign_cluster(
    identity: DirectoryIdentity, cluster: str, founders: Iterable[raft.RaftMember] = ()
) -> DirectoryIdentity:
    """Return `identity` as a member of `cluster`. Raises StorageError if it belongs to another cluster."""
    if identity.cluster not in ("", cluster):
        raise StorageError(
            f"this data directory belongs to the cluster {identity.cluster}, not to {cluster}",
            hint="clusters cannot be merged; use an empty data directory to join the other one",
        )
    return evolve(identity, cluster=cluster, founders=tuple(founders))


def ensure_identity(directory: Path, store: Store, settings: Settings) -> DirectoryIdentity:
    """Load or create the identity. A directory from `graft run` or `graft restore` becomes a single-member cluster."""
    identity = load_identity(directory)
    if identity is None and is_of_many(store):
        raise StoreCorrupt(f"{directory / FILE} is missing", hint=LOST_HINT)
    if identity is None or not (identity.cluster or _is_empty(store)):  # used by `graft run` before it joined a cluster
        identity = _new_identity(store, settings)
        save_identity(directory, identity)
    check_name(identity, settings.node_id, directory)
    if is_single_node(settings) and is_of_many(store):
        hint = "configure certificates or `security.plaintext`, so that it can reach the others"
        raise UsageError(f"{directory} belongs to a cluster with several members", hint=hint)
    check_can_start(identity)
    check_no_data_loss(identity)
    return identity


def _is_empty(store: Store) -> bool:
    return store.hard_state() is None and not store.bounds().applied


def _new_identity(store: Store, settings: Settings) -> DirectoryIdentity:
    if store.hard_state() is not None:
        incarnation = sole_member(store).incarnation
        adopt(store, settings.node_id)
    else:
        incarnation = SystemEntropy().u64() >> 1
    identity = DirectoryIdentity(settings.node_id, incarnation)
    if _is_empty(store):
        return identity  # bootstrap assigns the cluster
    founder = raft.RaftMember(identity.member, incarnation, "voter")
    identity = evolve(identity, is_imported=True)
    return assign_cluster(identity, cluster_id(settings.service_name, [founder]), [founder])
