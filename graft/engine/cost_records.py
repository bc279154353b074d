"""The command and nested records of ranking (`graft.engine.scheduler.ranking`) and costs (`graft.engine.costs`)."""

from __future__ import annotations

from typing import Final, NamedTuple

from graft.engine.command_base import Command

MILLIONTHS: Final = 1_000_000  # the scale of `Member.hourly_cost`
HOUR_MS: Final = 3_600_000

RegionBytes = dict[str, int] | None
"""Blob sizes by the region that produced them, sorted by region. Records share these, so they are never mutated."""


class AnnounceLeader(Command):
    """Record which member leads, so that steps can prefer its region. Sent only if members have regions."""

    tag = 85
    member: str


class Meter(NamedTuple):
    """The hourly rate of a running attempt, and its start in wall and engine time."""

    rate: float
    wall: int
    now: int


class Choice(NamedTuple):
    """The reasons for an attempt's member. A criterion is set only if it ruled out a candidate."""

    member: str
    eligible: int = 0  # members that met its requirements and required affinity rules
    free: int = 0  # those with free capacity; 0 if the member was reserved
    input_region: str = ""
    hourly_cost: int | None = None
    leader_region: str = ""
    tie_break: str = ""  # load | near | zone
    is_preferred: bool = False  # by affinity rules
