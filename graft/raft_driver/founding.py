"""The identity of this member and the content of its disk, when a process starts."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from attrs import frozen
from msgspec.structs import replace

from graft import raft
from graft.errors import UsageError
from graft.interfaces import Entropy, LogBounds, Reader, Snapshots, Store, Turn
from graft.raft.view import View
from graft.raft_driver.hard_state import decode_hard_state, encode_hard_state


class Founding(msgspec.Struct, frozen=True):
    """What an empty store becomes.

    `founders` are the first members of the cluster, the same on each of them. None: `member` alone. Empty: `member`
    joins a cluster, which was told its `incarnation`. Without an `incarnation` one is drawn. `version`: the cluster's.
    """

    member: str
    founders: Sequence[raft.RaftMember] | None = None
    incarnation: int | None = None
    version: int = 1


@frozen
class MemberIdentity:
    """`sole`: this member is the only voter, so everything in its log is committed."""

    member: str
    incarnation: int
    sole: bool


def open_member(
    store: Store, founding: Founding, entropy: Entropy, snapshots: Snapshots | None
) -> tuple[MemberIdentity, raft.RecoveredState]:
    """Read what the core needs at a start. An empty store becomes a member first."""
    member = founding.member
    stored = store.hard_state()
    if stored is None:
        hard, drawn = found(store, founding, entropy)
    else:
        hard, known = decode_hard_state(stored)
        members = hard.configurations[-1][1].members
        drawn = next(each.incarnation for each in members if each.id == member) if known is None else known
    bounds = store.bounds()
    view = View(*hard.configurations[-1], member, drawn)
    identity = MemberIdentity(member, drawn, view.is_only_voter)
    return identity, raft.RecoveredState(
        hard,
        bounds.first,
        bounds.last,
        bounds.applied,
        # A single voter cannot fetch a good copy: `replay` reads the same entries and reports the damage.
        corrupt=() if view.is_only_voter else tuple(store.damaged(bounds.applied + 1, bounds.last)),
        staged=still_useful(snapshots, bounds),
        restarted=stored is not None,
    )


def found(store: Store, founding: Founding, entropy: Entropy) -> tuple[raft.HardState, int]:
    """Write the first hard state into an empty store."""
    member, founders, incarnation = founding.member, founding.founders, founding.incarnation
    if founders is None:
        founders = (raft.RaftMember(member, entropy.u64() >> 1, "voter"),)
    named = next((each.incarnation for each in founders if each.id == member), None)
    if named is not None:
        incarnation = named
    elif incarnation is None:
        incarnation = entropy.u64() >> 1
    members = tuple(sorted(founders, key=lambda each: each.id))
    state = raft.HardState(configurations=((0, raft.Configuration(members)),), versions=((0, founding.version),))
    store.commit(Turn(hard_state=encode_hard_state(state, incarnation)))
    return state, incarnation


def version_at(store: Reader, index: int) -> int:
    """The cluster's version in force at a log index that is committed."""
    stored = store.hard_state()
    if stored is None:
        return 1
    hard, _ = decode_hard_state(stored)
    return next(version for since, version in reversed(hard.versions) if since <= index)


def is_of_many(store: Reader) -> bool:
    """Whether the store belongs to a cluster with more than one member."""
    stored = store.hard_state()
    if stored is None:
        return False
    hard, _ = decode_hard_state(stored)
    newest = hard.configurations[-1][1]
    return len(newest.members) != 1 or newest.joint


def sole_member(store: Store) -> raft.RaftMember:
    """The only member of a cluster, such as `graft run` makes. Raises UsageError if there are others."""
    stored = store.hard_state()
    assert stored is not None, "an empty store has no members"
    hard, _ = decode_hard_state(stored)
    members = hard.configurations[-1][1].members
    if is_of_many(store):
        names = ", ".join(each.id for each in members)
        raise UsageError(
            f"the data directory belongs to a member of a cluster ({names})",
            hint="serve it with `graft serve`, and reach the cluster with --server",
        )
    return members[0]


def adopt(store: Store, id: str) -> None:
    """Rename the only member of a store. No other member knows its name yet."""
    sole = sole_member(store)
    stored = store.hard_state()
    assert stored is not None
    hard, incarnation = decode_hard_state(stored)
    assert len(hard.configurations) == 1, "other members know its name"
    renamed = raft.RaftMember(id, sole.incarnation, sole.role)
    index = hard.configurations[0][0]
    state = replace(
        hard,
        vote=None if hard.vote is None else id,
        configurations=((index, raft.Configuration((renamed,))),),
    )
    store.commit(Turn(hard_state=encode_hard_state(state, sole.incarnation if incarnation is None else incarnation)))


def still_useful(snapshots: Snapshots | None, bounds: LogBounds) -> raft.StagedSnapshot | None:
    """The snapshot that is arriving, if it is newer than the state. An older one is discarded."""
    staged = None if snapshots is None else snapshots.staged()
    if snapshots is not None and staged is not None and staged.meta.index <= bounds.applied:
        snapshots.discard()  # installed already; a crash came before it was discarded
        return None
    return staged
