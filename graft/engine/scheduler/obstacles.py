"""Required affinity rules that waiting alone cannot satisfy.

A member that is down or draining is expected back, so it is not an obstacle.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from graft.engine.affinity_records import Constraint, Rules
from graft.engine.records import Member


class Obstacle(NamedTuple):
    """The reason why no member can meet some rules. Unless it is permanent, a membership change can remove it."""

    cause: str
    remedy: str
    is_permanent: bool = False


def find_obstacle(constraints: tuple[Constraint, ...], members: Mapping[str, Member]) -> Obstacle | None:
    """Return the obstacle to `constraints`, or None if a member other than a standby meets them."""
    admitted = [member for member in members.values() if Rules(constraints).admits(member)]
    if not constraints or any(not member.standby for member in admitted):
        return None
    for rule in constraints:
        rerun = f"retry the run from `{rule.anchor}`"
        if rule.kind == "unknown":
            cause = f"affinity depends on where `{rule.anchor}` ran, but its result is not from an attempt of this run"
            return Obstacle(cause, rerun, is_permanent=True)
        if rule.kind == "same_as" and rule.value not in members:
            cause = f"affinity requires {rule.describe()}, but {rule.value} has left the cluster"
            return Obstacle(cause, rerun, is_permanent=True)
    required = f"affinity requires {Rules(constraints).describe()}"
    pinned = next((rule for rule in constraints if rule.kind == "same_as"), None)
    if pinned is None:
        remedy = "add one, or move the rule into `prefer` and use `graft upgrade`"
        return Obstacle(f"{required}, but there is no such member", remedy)
    if not admitted:
        return Obstacle(f"{required}, which conflict", "add a rule between those steps", is_permanent=True)
    remedy = f"promote it, or cancel the run and retry it from `{pinned.anchor}`"
    return Obstacle(f"{required}, but {pinned.value} is a standby", remedy)
