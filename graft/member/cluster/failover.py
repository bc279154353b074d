"""The decisions of a planned failover, as pure functions.

::

    wait for the standbys -> swap roles -> wait for the old region's attempts -> wait for the last files

The swap is one joint-consensus change that promotes the standbys and demotes the voters. The outgoing leader then hands
over leadership, and its successor updates the scheduler (`scheduler_update`). Demoted members keep their leases, so
their attempts finish normally. Executor-only members are left for the operator to drain: they may be the only ones with
some resource, and a failback could not tell an automatic drain from a deliberate one.

No progress is stored: each action follows from the cluster's state, so a failover can be abandoned or repeated at any
point. Promoting first and demoting later was rejected, because an interruption would leave a quorum that needs both
regions.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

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
        is_registered: Whether it has reported its region, which a new member does only once it has the log.
        is_drained: Whether an operator has drained it.
    """

    id: str
    role: str
    region: str
    is_settled: bool = True
    attempts: int = 0
    backlog: str = ""
    is_registered: bool = True
    is_live: bool = True
    is_drained: bool = False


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
    """Return the next action that moves all votes to `regions`. Raises UsageError if that is impossible.

    The roles are judged only once no member is joining or changing, since they may still differ afterwards. An
    impossible request is refused before the wait for backlogs, which could not make it possible.
    """
    if joining := [member.id for member in members if member.role == "standby" and not member.is_registered]:
        return Wait(f"still joining as a standby: {', '.join(joining)}")  # or only part of its region would vote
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
    voting = {member.region for member in targets if member.role == "voter"}
    if not demoted and (added := set(regions) - voting):  # probably meant as `graft failover FROM TO`
        raise UsageError(
            f"this would keep every voter in {', '.join(sorted(voting))}, so it is not a failover",
            hint=f"name only the destination ({', '.join(sorted(added))}), or add voters with `graft member promote`",
        )
    if backlogs := [f"{member.id} {member.backlog}" for member in targets if member.backlog]:
        return Wait("; ".join(backlogs))
    if promoted:
        promotions = (MembershipChange("promote", id) for id in promoted)
        return Swap((*promotions, *(MembershipChange("demote", id, role="standby") for id in demoted)))
    return _wait_until_idle(select_sources(regions, members))


def _wait_until_idle(sources: Sequence[Participant]) -> Wait | Done:
    executors = (member for member in sources if member.role == "executor")
    if active := [member.id for member in executors if member.is_live and not member.is_drained]:
        return Wait(
            f"the voters have moved, but steps can still start on {', '.join(active)}; "
            "run `graft member drain` for each"
        )
    if busy := [member.id for member in sources if member.attempts]:
        return Wait(f"the voters have moved, but steps are still running on {', '.join(busy)}")
    return Done()


def select_sources(regions: Collection[str], members: Sequence[Participant]) -> list[Participant]:
    """Return the members that may be stopped after the swap: the standbys, and the executors in their regions.

    A member without a region could be in any of them.
    """
    old = {member.region for member in members if member.role == "standby"}
    others = (member for member in members if member.region not in regions)
    return [member for member in others if old and (member.region in old or not member.region or "" in old)]


def summarize(regions: Collection[str], members: Sequence[Participant], stranded_steps: int) -> Iterator[str]:
    """Yield the outcome of a finished failover, and then whatever still needs the operator's attention."""
    voters = ", ".join(member.id for member in select_targets(regions, members))
    yield f"failover complete: the voters are in {', '.join(sorted(set(regions)))} ({voters})"
    if down := [member.id for member in select_sources(regions, members) if not member.is_live]:
        yield f"down, so their latest step logs may not have been copied: {', '.join(down)}"
    if drained := [member.id for member in members if member.region in regions and member.is_drained]:
        yield f"accepting no steps until `graft member drain --undo`: {', '.join(drained)}"
    if stranded_steps:
        yield f"steps that no available member can run: {stranded_steps}"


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
        members.append(
            Participant(
                peer.id,
                peer.role,
                record.region,
                is_settled=not configuration.joint and record.standby == (peer.role == "standby"),
                attempts=len(state.attempts.get(peer.id, ())),
                is_registered=bool(record.incarnation),
                is_live=record.live,
                is_drained=record.draining,
            )
        )
    return members


def scheduler_update(configuration: Configuration, records: Mapping[str, Member]) -> tuple[str, ...] | None:
    """Return the argument of the `SetStandbys` that the leader must propose, or None if the state is up to date."""
    current = {id for id, record in records.items() if record.standby}
    removed = {id for id in current if configuration.find(id) is None}  # stay idle until they are forgotten
    expected = {peer.id for peer in configuration.members if peer.role == "standby"} | removed
    return None if configuration.joint or expected == current else tuple(sorted(expected))
