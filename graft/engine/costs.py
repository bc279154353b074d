"""The cost of attempts, and of the runs that they belong to.

An attempt pays for the share of its member that it occupies, at the price when it started. Dividing the price among
the attempts that happen to overlap was rejected, because a run's cost would then depend on other runs. External jobs
are priced by the member that tracks them, since only it has the executor's settings.

Costs are floats. They use only IEEE 754 basic operations, which give the same result on every member.
"""

from __future__ import annotations

from graft.engine.commands import AttemptSettled
from graft.engine.cost_records import HOUR_MS, MILLIONTHS, Meter
from graft.engine.graph import JOB, Requirements
from graft.engine.records import Member, Step
from graft.engine.scheduler.slot_ledger import TOTAL
from graft.engine.state import State
from graft.statuses import CACHED


def dominant_share(member: Member, requirements: Requirements) -> float:
    """Return the largest fraction of a member's slots or resources that one attempt occupies."""
    capacity = dict(member.resources)
    slots = [1 / limit for kind, limit in member.slots if kind in (TOTAL, requirements.kind)]
    resources = [amount / capacity[name] for name, amount in requirements.needs if amount]
    return max((*slots, *resources), default=1.0)


def start_meter(s: State, step: Step, requirements: Requirements) -> None:
    """Fix the rate of an attempt that has just started on a priced member."""
    if requirements.kind[0] != JOB:
        member = s.members[step.member]
        rate = member.hourly_cost / MILLIONTHS * dominant_share(member, requirements)
        step.meter = Meter(rate, s.meta.wall, s.meta.now)


def charge(s: State, step: Step, command: AttemptSettled) -> None:
    """Add the cost of a settled attempt to its step and run, before its slot is released."""
    cost, run = command.cost or 0.0, s.run_of(step)
    if (meter := step.meter) is not None and not command.reason.startswith(CACHED):
        # The end of a lost attempt is unknown. Engine time leaves out an outage of the whole cluster.
        elapsed_ms = s.meta.wall - meter.wall if s.is_attached(step) else s.meta.now - meter.now
        cost += meter.rate * elapsed_ms / HOUR_MS
    s.edit(step)
    s.edit(run)
    step.meter = None
    step.cost += cost
    run.cost += cost
    s.charges[run.no] = s.charges.get(run.no, 0.0) + cost
