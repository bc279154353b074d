"""Planning and validation of membership changes."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from graft.raft import corruption, quorum
from graft.raft.events import MembershipChange
from graft.raft.membership import configurations
from graft.raft.records import Configuration, EntryKind, RaftMember, Role
from graft.raft.replication import proposals
from graft.raft.state import RaftState

MAX_RETIRED = 1_000
INITIAL_ROLES: dict[str, Role] = {
    "voter": "learner",
    "learner": "learner",
    "executor": "executor",
    "standby": "standby",
}


class InvalidChange(Exception):
    """An invalid membership change. `args[0]` is the reason for `AnswerRequest`."""


def plan(old: Configuration, changes: Sequence[MembershipChange], caught_up: Collection[str]) -> Configuration:
    """Return the first configuration on the way to applying `changes` to `old`. Raises `InvalidChange`."""
    assert not old.joint, old
    members = {m.id: m for m in old.members}
    for change in changes:
        STEPS.get(change.op, _unknown_step)(old, members, change, caught_up)
    new = tuple(members[id] for id in sorted(members))
    before, after = _voters(old.members), _voters(new)
    if not after:
        raise InvalidChange("no_voter")
    removed = tuple((m.id, m.incarnation) for m in old.members if m.id not in members)
    retired = (*old.retired, *removed)[-MAX_RETIRED:]
    if new == old.members:
        raise InvalidChange("no_change")
    return Configuration(new, before if before != after else (), retired)


def leave_joint(joint: Configuration) -> Configuration:
    """Return C_new of a joint configuration."""
    return Configuration(joint.members, (), joint.retired)


def _voters(members: Sequence[RaftMember]) -> tuple[RaftMember, ...]:
    return tuple(m for m in members if m.role == "voter")


def _add(
    old: Configuration, members: dict[str, RaftMember], change: MembershipChange, caught_up: Collection[str]
) -> None:
    existing = old.find(change.id)
    if existing is not None:
        raise InvalidChange("no_change" if existing.incarnation == change.incarnation else "incarnation_in_use")
    if change.id in members or not change.id or change.role not in INITIAL_ROLES:
        raise InvalidChange("invalid")
    if (change.id, change.incarnation) in old.retired:
        raise InvalidChange("incarnation_in_use")
    members[change.id] = RaftMember(change.id, change.incarnation, INITIAL_ROLES[change.role])


def _existing(members: dict[str, RaftMember], change: MembershipChange) -> RaftMember:
    member = members.get(change.id)
    if member is None or change.incarnation not in (0, member.incarnation):
        raise InvalidChange("unknown_member")
    return member


def _promote(
    old: Configuration, members: dict[str, RaftMember], change: MembershipChange, caught_up: Collection[str]
) -> None:
    member = _existing(members, change)
    if member.role not in ("learner", "standby"):
        raise InvalidChange("no_change" if member.role == "voter" else "invalid")
    if member.role == "learner" and member.id not in caught_up:
        raise InvalidChange("not_caught_up")
    members[member.id] = RaftMember(member.id, member.incarnation, "voter")


def _demote(
    old: Configuration, members: dict[str, RaftMember], change: MembershipChange, caught_up: Collection[str]
) -> None:
    member = _existing(members, change)
    role: Role = "standby" if change.role == "standby" else "executor"
    if member.role != "voter":
        raise InvalidChange("no_change" if member.role == role else "invalid")
    members[member.id] = RaftMember(member.id, member.incarnation, role)


def _remove(
    old: Configuration, members: dict[str, RaftMember], change: MembershipChange, caught_up: Collection[str]
) -> None:
    del members[_existing(members, change).id]


def _unknown_step(
    old: Configuration, members: dict[str, RaftMember], change: MembershipChange, caught_up: Collection[str]
) -> None:
    raise InvalidChange("invalid")


STEPS = {"add": _add, "promote": _promote, "demote": _demote, "remove": _remove}


def rejection_reason(s: RaftState) -> str:
    """Return the reason why no configuration can be proposed now, or "" if one can (S12)."""
    if s.role != "leader":
        return "not_leader"
    if s.lead.transfer is not None:
        return "transferring"
    if s.view.configuration.joint or s.view.index > s.commit or s.lead.change_request is not None:
        return "busy"
    if corruption.blocks_apply(s):
        return "damaged"  # repair may depend on a member that would be removed
    return "" if proposals.committed_in_term(s) else "too_early"


def is_reachable(s: RaftState, new: Configuration) -> bool:
    """Return whether a majority of the new voters replied recently and is not waiting for a snapshot.

    Otherwise the change could be neither completed nor reverted (etcd's strict reconfiguration check).
    """
    timeout = s.config.election_timeout_seconds
    alive = {id for id, p in s.lead.progress.items() if s.now - p.last_reply_at < timeout and p.state != "snapshot"}
    return quorum.has_quorum((tuple(m.id for m in _voters(new.members)), ()), alive | {s.id})


def caught_up_ids(s: RaftState) -> set[str]:
    return {id for id, p in s.lead.progress.items() if p.caught_up}


def propose(s: RaftState, configuration: Configuration) -> None:
    assert s.view.index <= s.commit, f"S12: configuration {s.view.index} is uncommitted; commit index is {s.commit}"
    index = proposals.append(s, EntryKind.CONFIGURATION, configurations.encode(configuration))
    configurations.adopt(s, index, configuration)
