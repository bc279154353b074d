"""Initialization of a new member, and recovery of an existing one from its store."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from attrs import frozen
from msgspec.structs import replace

from graft import raft
from graft.errors import UsageError
from graft.interfaces import Entropy, LogBounds, Reader, Snapshots, Store, WriteBatch
from graft.raft.driver.hard_state import decode_hard_state, encode_hard_state
from graft.raft.view import View


class Founding(msgspec.Struct, frozen=True):
    """The parameters for initializing an empty store.

    `founders` must be the same on all initial members. None creates a single-member cluster, and an empty sequence
    joins an existing cluster that already knows `incarnation`. The incarnation is random by default.
    """

    member: str
    founders: Sequence[raft.RaftMember] | None = None
    incarnation: int | None = None
    version: int = 1


@frozen
class MemberIdentity:
    """A member's id and incarnation. If it is the `sole` voter, its whole log is committed."""

    member: str
    incarnation: int
    sole: bool


def open_member(
    store: Store, bootstrap: Founding, entropy: Entropy, snapshots: Snapshots | None
) -> tuple[MemberIdentity, raft.RecoveredState]:
    """Load the core's start-up state, initializing the store if it is empty."""
    member = bootstrap.member
    stored = store.hard_state()
    if stored is None:
        hard, incarnation = initialize_store(store, bootstrap, entropy)
    else:
        hard, saved = decode_hard_state(stored)
        members = hard.configurations[-1][1].members
        incarnation = next(peer.incarnation for peer in members if peer.id == member) if saved is None else saved
    bounds = store.bounds()
    view = View(*hard.configurations[-1], member, incarnation)
    identity = MemberIdentity(member, incarnation, view.is_only_voter)
    return identity, raft.RecoveredState(
        hard,
        bounds.first,
        bounds.last,
        bounds.applied,
        # A sole voter cannot fetch a good copy; `replay` reads the same entries and reports the corruption.
        corrupt=() if view.is_only_voter else tuple(store.damaged(bounds.applied + 1, bounds.last)),
        staged=recover_staged_snapshot(snapshots, bounds),
        restarted=stored is not None,
    )


def initialize_store(store: Store, bootstrap: Founding, entropy: Entropy) -> tuple[raft.HardState, int]:
    """Write the first hard state into an empty store."""
    member, initial_members, incarnation = bootstrap.member, bootstrap.founders, bootstrap.incarnation
    if initial_members is None:
        initial_members = (raft.RaftMember(member, entropy.u64() >> 1, "voter"),)
    configured = next((peer.incarnation for peer in initial_members if peer.id == member), None)
    if configured is not None:
        incarnation = configured
    elif incarnation is None:
        incarnation = entropy.u64() >> 1
    members = tuple(sorted(initial_members, key=lambda peer: peer.id))
    state = raft.HardState(configurations=((0, raft.Configuration(members)),), versions=((0, bootstrap.version),))
    store.commit(WriteBatch(hard_state=encode_hard_state(state, incarnation)))
    return state, incarnation


def version_at(store: Reader, index: int) -> int:
    """Return the cluster version in effect at a committed log index."""
    stored = store.hard_state()
    if stored is None:
        return 1
    hard, _ = decode_hard_state(stored)
    return next(version for since, version in reversed(hard.versions) if since <= index)


def is_of_many(store: Reader) -> bool:
    """Return whether the store belongs to a cluster with more than one member."""
    stored = store.hard_state()
    if stored is None:
        return False
    hard, _ = decode_hard_state(stored)
    newest = hard.configurations[-1][1]
    return len(newest.members) != 1 or newest.joint


def sole_member(store: Store) -> raft.RaftMember:
    """Return the member of a single-member store, as created by `graft run`. Raises UsageError otherwise."""
    stored = store.hard_state()
    assert stored is not None, "an empty store has no members"
    hard, _ = decode_hard_state(stored)
    members = hard.configurations[-1][1].members
    if is_of_many(store):
        names = ", ".join(peer.id for peer in members)
        raise UsageError(
            f"the data directory belongs to a member of a cluster ({names})",
            hint="start it with `graft serve`, and connect with --server",
        )
    return members[0]


def adopt(store: Store, id: str) -> None:
    """Rename the sole member of a store, which must never have had peers."""
    sole = sole_member(store)
    stored = store.hard_state()
    assert stored is not None
    hard, incarnation = decode_hard_state(stored)
    assert len(hard.configurations) == 1, "cannot rename a member that has had peers"
    renamed = raft.RaftMember(id, sole.incarnation, sole.role)
    index = hard.configurations[0][0]
    state = replace(
        hard,
        vote=None if hard.vote is None else id,
        configurations=((index, raft.Configuration((renamed,))),),
    )
    store.commit(
        WriteBatch(hard_state=encode_hard_state(state, sole.incarnation if incarnation is None else incarnation))
    )


def recover_staged_snapshot(snapshots: Snapshots | None, bounds: LogBounds) -> raft.StagedSnapshot | None:
    """Return the staged snapshot if it is newer than the state, and otherwise discard it."""
    staged = None if snapshots is None else snapshots.staged()
    if snapshots is not None and staged is not None and staged.meta.index <= bounds.applied:
        snapshots.discard()  # already installed, but a crash prevented the cleanup
        return None
    return staged
