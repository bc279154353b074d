"""Descriptions of recorded placement decisions."""

from __future__ import annotations

from typing import Final

from graft import formatting
from graft.engine.cost_records import MILLIONTHS, Choice
from graft.engine.records import Step
from graft.engine.state import State
from graft.plan.error_types import UNPLACEABLE_ERROR

_TIE_BREAKS: Final = {
    "load": "it had the lowest load",
    "near": "it ran the run's previous step",
    "zone": "it was in the zone of the run's previous step",
}


def describe_placement(step: Step) -> str:
    """Describe a step's latest placement, or return "" if none was recorded or it has needed another since."""
    if step.choice is None or step.status == "queued" or State.is_stranded(step):
        return ""
    if step.error is not None and step.error.type == UNPLACEABLE_ERROR:
        return ""
    rules = step.affinity.describe() if step.affinity else ""
    return _describe_choice(step.choice) + (f" ({rules})" if rules else "")


def _describe_choice(choice: Choice) -> str:
    """Describe why an attempt got its member, listing the criteria in the order in which they applied."""
    prefix = f"placed on {choice.member}"
    if not choice.free:
        return f"{prefix}, which was reserved for it after a long wait for resources"
    if choice.eligible == 1:
        return f"{prefix}, the only eligible member"
    if choice.free == 1:
        return f"{prefix}, the only one of {choice.eligible} eligible members with free capacity"
    reasons = ["it best matched the preferred affinity"] if choice.is_preferred else []
    if choice.input_region:
        reasons.append(f"its region {choice.input_region} held the most input data")
    if choice.hourly_cost is not None:
        reasons.append(f"it was the cheapest ({formatting.cost(choice.hourly_cost / MILLIONTHS)} per hour)")
    if choice.leader_region:
        reasons.append(f"it was in the leader's region {choice.leader_region}")
    if choice.tie_break:
        reasons.append(_TIE_BREAKS[choice.tie_break])
    candidates = f"{choice.free} of {choice.eligible} eligible members had free capacity"
    return f"{prefix}: {'; of those, '.join([candidates, *reasons])}"
