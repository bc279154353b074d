"""The decisions of a planned failover, as pure functions.

::

    wait for the standbys -> swap roles -> wait for the old voters' attempts -> wait for the last files

The swap is one joint-consensus change that promotes the standbys and demotes the voters. The outgoing leader then hands
over leadership, and its successor updates the scheduler (`scheduler_update`). Demoted members keep their leases, so
their attempts finish normally.

No progress is stored: each action follows from the cluster's state, so a failover can be abandoned or repeated at any
point. Promoting first and demoting later was rejected, because an interruption would leave a quorum that needs both
regions.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from attrs import frozen

from graft.engine.records import Member
from graft.engine.state import State
from graft.errors import UsageError
from graft.raft.events import MembershipChange
from graft.raft.records import Configuration


@frozen
class Participant:
    """A member's part in a failover.

    Attributes:
        role: Its role in the Raft configuration.
        is_settled: Whether that role is final and known to the scheduler.
        attempts: The number of attempts that it runs.
        backlog: What it has yet to replicate, as a predicate such as "lacks 2 files". Empty if it has caught up.
    """

    id: str
    role: str
    region: str
    is_settled: bool = True
    attempts: int = 0
    backlog: str = ""


@frozen
class Wait:
    reason: str


@frozen
class Swap:
    """Membership changes that must be requested together."""

    changes: tuple[MembershipChange, ...]


@frozen
class Done:
    """The end of a failover: the old region can be stopped without loss."""


def next_action(regions: Collection[str], members: Sequence[Participant]) -> Wait | Swap | Done:
    """Return the next action that moves all votes to `regions`. Raises UsageError if that is impossible."""
    targets = select_targets(regions, members)
    if any(not member.is_settled for member in members):
        return Wait("a membership change is in progress")
    if learners := [member.id for member in members if member.role == "learner"]:
        return Wait(f"still joining as a voter: {', '.join(learners)}")
    promoted = [member.id for member in targets if member.role == "standby"]
    demoted = [member.id for member in members if member.role == "voter" and member.region not in regions]
    if demoted and not promoted:
        raise UsageError(
            f"there is no standby in {', '.join(sorted(regions))}",
            hint="to move only the leader, use `graft member transfer`",
        )
    if backlogs := [f"{member.id} {member.backlog}" for member in targets if member.backlog]:
        return Wait("; ".join(backlogs))
    if promoted:
        promotions = (MembershipChange("promote", id) for id in promoted)
        return Swap((*promotions, *(MembershipChange("demote", id, role="standby") for id in demoted)))
    if busy := [member.id for member in members if member.role == "standby" and member.attempts]:
        return Wait(f"steps are still running on {', '.join(busy)}")
    return Done()


def select_targets(regions: Collection[str], members: Sequence[Participant]) -> list[Participant]:
    """Return the members that vote after the failover. Raises UsageError if a region has none."""
    if not regions or not all(regions):
        raise UsageError("a region name is required")
    targets = [member for member in members if member.region in regions and member.role != "executor"]
    if unknown := set(regions) - {member.region for member in targets}:
        known = ", ".join(sorted({member.region for member in members if member.role == "standby"} - {""}))
        raise UsageError(
            f"there is no standby in the region {min(unknown)[:80]!r}",
            hint=f"standby regions: {known}" if known else 'add members with `resources.roles = ["standby"]`',
        )
    return targets


def participants(configuration: Configuration, state: State) -> list[Participant]:
    """Describe the members, without their backlogs."""
    members = []
    for peer in configuration.members:
        record = state.members.get(peer.id) or Member()
        is_settled = not configuration.joint and record.standby == (peer.role == "standby")
        attempts = len(state.attempts.get(peer.id, ()))
        members.append(Participant(peer.id, peer.role, record.region, is_settled, attempts))
    return members


def scheduler_update(configuration: Configuration, records: Mapping[str, Member]) -> tuple[str, ...] | None:
    """Return the argument of the `SetStandbys` that the leader must propose, or None if the state is up to date."""
    current = {id for id, record in records.items() if record.standby}
    removed = {id for id in current if configuration.find(id) is None}  # stay idle until they are forgotten
    expected = {peer.id for peer in configuration.members if peer.role == "standby"} | removed
    return None if configuration.joint or expected == current else tuple(sorted(expected))
