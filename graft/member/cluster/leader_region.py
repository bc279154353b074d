"""The decision to move leadership to the preferred region. It does no I/O, so the simulator runs it too.

The preference comes from the voters' registrations, not from the leader's own settings: two members that each preferred
the other's region would otherwise trade leadership forever. Elections ignore it, so it never delays a failover.

A leader cannot tell whether a follower reaches the other voters, and a transfer to one that does not costs an election.
Each attempt therefore doubles the time for which the next target must have been healthy.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Final

from graft.engine.records import Member
from graft.raft.core import Status
from graft.raft.records import Configuration

# In election timeouts.
MIN_HEALTHY: Final = 5
MAX_HEALTHY: Final = 600
BACKOFF_RESET: Final = 3 * MAX_HEALTHY  # time without an attempt


def preferences(configuration: Configuration, members: Mapping[str, Member]) -> list[str]:
    """Return each voter's `engine.leader_region`, or "" for a voter without one."""
    voters = (member.id for member in configuration.members if member.role == "voter")
    return [members[id].leader_region if id in members else "" for id in voters]


def majority_preference(configuration: Configuration, members: Mapping[str, Member]) -> str:
    """Return the region that a majority of the voters prefer, or ""."""
    regions = preferences(configuration, members)
    return next((region for region in regions if 2 * regions.count(region) > len(regions)), "")


def preferred_region(configuration: Configuration, members: Mapping[str, Member]) -> str:
    """Return the majority's preference, or "" if that region has no voter, as after a failover."""
    region = majority_preference(configuration, members)
    return region if "voter" in roles_in(region, configuration, members) else ""


def roles_in(region: str, configuration: Configuration, members: Mapping[str, Member]) -> set[str]:
    return {peer.role for peer in configuration.members if peer.id in members and members[peer.id].region == region}


class LeaderPreference:
    """A member's record of which preferred voters are healthy. It outlives terms, so that the backoff does too."""

    def __init__(self, election_timeout_seconds: float) -> None:
        self._timeout = election_timeout_seconds
        self._healthy_since: dict[tuple[str, int, int], float] = {}  # by id, incarnation and term
        self._previous_commit = 0
        self._required = MIN_HEALTHY
        self._attempted_at = -math.inf
        self._attempts = 0

    def poll(self, status: Status, members: Mapping[str, Member], now: float) -> str | None:
        """Return the voter to transfer leadership to now, if any. Call this about once a second while leader."""
        keys = [(member.id, member.incarnation, status.term) for member in self._candidates(status, members)]
        self._healthy_since = {key: self._healthy_since.get(key, now) for key in keys}
        self._previous_commit = status.commit
        if now - self._attempted_at > BACKOFF_RESET * self._timeout:
            self._required = MIN_HEALTHY
        ready = [key[0] for key, since in self._healthy_since.items() if now - since >= self._required * self._timeout]
        if not ready:
            return None
        self._healthy_since, self._attempted_at = {}, now
        self._required = min(2 * self._required, MAX_HEALTHY)
        self._attempts += 1
        return sorted(ready)[(self._attempts - 1) % len(ready)]  # in turn, in case one of them cannot win

    def _candidates(self, status: Status, members: Mapping[str, Member]) -> list[Member]:
        """Return the healthy voters of the preferred region, if the leader should move there."""
        configuration, leader = status.configuration, members.get(status.id)
        region = preferred_region(configuration, members)
        if not region or status.role != "leader" or configuration.joint or leader is None or leader.region == region:
            return []
        current = {  # under load, a distant follower never has the very latest commit
            follower.id
            for follower in status.followers
            if follower.heard_seconds < self._timeout and follower.match >= self._previous_commit
        }
        voters = (members.get(voter.id) for voter in configuration.members if voter.role == "voter")
        return [
            voter
            for voter in voters
            if voter is not None and voter.region == region and voter.id in current
            if voter.live and not (voter.draining or voter.stopping)
        ]
