"""The simulators' driver for the decisions of `graft.member.cluster.failover`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from attrs import evolve

from graft.member.cluster.failover import Done, Participant, Swap, Wait, next_action
from graft.raft.core import Status

POLL_US: Final = 100_000


class PlannedFailover:
    """One invocation of `graft failover`. There are no blobs, so a backlog consists only of log entries."""

    def __init__(self, regions: Collection[str]) -> None:
        self.regions = regions
        self._needed = 0  # the commit index at the first poll

    def poll(self, leader: Status, members: Iterable[Participant]) -> Wait | Swap | Done:
        self._needed = self._needed or leader.commit
        backlogs = {follower.id: "lags" for follower in leader.followers if follower.match < self._needed}
        return next_action(self.regions, [evolve(member, backlog=backlogs.get(member.id, "")) for member in members])
