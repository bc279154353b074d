"""Machine reservations, which keep small steps from starving large ones.

A stream of small steps could consume resources as fast as they are freed. So when a step is next, fits nowhere, and has
waited for `STARVATION_THRESHOLD` arrivals or starts, a machine is reserved until it starts. Steps without `resources`
still run there. Reserving immediately was rejected because it would leave machines half idle.

The reservation is stored in the step's record, since it cannot be derived from the queue order.
"""

from __future__ import annotations

from collections.abc import Iterator

from graft.engine.graph import QueueLine
from graft.engine.scheduler import pools
from graft.engine.scheduler.fair_queue import STARVATION_THRESHOLD
from graft.engine.state import State
from graft.ids import StepKey


def try_reserve(s: State, line: QueueLine, key: StepKey) -> bool:
    """Reserve a machine for the next step if it fits nowhere and has waited long enough."""
    step, reserved, (kind, _, needs, _) = s.steps[key], s.ledger.machines.reserved, line.requirements
    if not needs or step.reserved_member or s.meta.next_position - step.position < STARVATION_THRESHOLD:
        return False
    eligible = s.placement.choice(line.requirements, s.members, s.meta.config).members
    candidates = [(s.ledger.used(member), member) for member in eligible if member not in reserved]
    if not candidates or not s.ledger.free_members(kind, needs).isdisjoint(eligible):
        return False
    s.reserve_machine(step, min(candidates)[1])
    return True


def ready(s: State) -> Iterator[tuple[str, QueueLine, StepKey]]:
    """Yield the steps that can start on their reserved machine.

    A step loses its reservation if it is blocked on a pool, or if its spread now excludes the machine.
    """
    for member, key in sorted(s.ledger.machines.reserved.items()):
        step = s.steps[key]
        line = s.line_of(step)
        eligible = s.placement.choice(line.requirements, s.members, s.meta.config).members
        if member not in eligible or not all(pools.has_capacity(s, *claim) for claim in line.uses):
            s.release_machine(step)
        elif s.ledger.machines.has_capacity(member, line.requirements.needs) and s.ledger.can_start(
            member, line.requirements.kind
        ):
            yield member, line, key


def revalidate(s: State) -> None:
    """Release the reservations of members that can no longer run their step."""
    for member, key in sorted(s.ledger.machines.reserved.items()):
        step = s.steps[key]
        if member not in s.placement.choice(s.line_of(step).requirements, s.members, s.meta.config).members:
            s.release_machine(step)
