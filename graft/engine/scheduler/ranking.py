"""Ranking by region and cost of the members on which a step can start now.

After any preferred affinity rules, each criterion narrows the candidates for the next:

1. The region that holds most of the step's large inputs.
2. The lowest hourly cost.
3. The leader's region, since a worker elsewhere adds a round trip to every step. This yields to load, or naming regions
   would confine a CPU-bound map to one of them.
4. The default rule (`placement.pick`).

These are preferences: a step never waits for a better member.

Inline results are in the log, and so in every region. Only blobs count as inputs, in the region that produced them.
Finished steps are evicted from memory, so sizes are passed along `needs` edges and up to enclosing steps as each one
succeeds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from graft.engine.commands import AnnounceLeader, AttemptSettled
from graft.engine.graph import ELSEWHERE, QueueLine
from graft.engine.records import Choice, Member, RegionBytes, Scope, Step
from graft.engine.scheduler import affinity
from graft.engine.scheduler.placement import SLACK, Eligibility, pick
from graft.engine.scheduler.slot_ledger import TOTAL
from graft.engine.state import State
from graft.plan.artifacts import stored_sizes
from graft.plan.quantities import CPU, ONE_CPU
from graft.plan.spilled import INLINE_BYTES
from graft.reasons import parse_reason


def set_leader(s: State, command: AnnounceLeader) -> None:
    s.meta.leader = command.member


def applies(s: State, step: Step) -> bool:
    """Return whether a step's member is ranked. Otherwise the default rule decides, and nothing is recorded."""
    if step.choice is not None or step.affinity is not None:
        return True
    return len(s.members) > 1 and any(member.region or member.hourly_cost for member in s.members.values())


def assign(s: State, step: Step, line: QueueLine) -> str:
    """Return the best member for a step that is about to start, and record the reasons."""
    s.edit(step)
    step.choice = _choose(s, step, line)
    return step.choice.member


def record_reservation(s: State, step: Step, member: str) -> None:
    """Record that a step starts on the member that was reserved for it."""
    if applies(s, step):
        s.edit(step)
        step.choice = Choice(member)


def _choose(s: State, step: Step, line: QueueLine) -> Choice:
    requirements, run, inputs = line.requirements, s.run_of(step), large_inputs(s, step)
    is_elsewhere = requirements.kind[0] in ELSEWHERE  # so the member's price is irrelevant
    counted = requirements.kind if is_elsewhere else TOTAL
    available = s.ledger.free_members(requirements.kind, requirements.needs)
    eligible = s.placement.choice(requirements, s.members, s.meta.config)
    if eligible.groups:
        available = {id for id in eligible.members if eligible.free_kind(s.ledger, id, requirements.kind)}
    free = available.intersection(eligible.members)
    preferred = [s.members[id] for id in affinity.prefer(s, line, eligible).members if id in free]
    local = _minimal(preferred, lambda member: -inputs.get(member.region, 0))
    cheapest = local if is_elsewhere else _minimal(local, lambda member: member.hourly_cost)
    finalists = tuple(member.id for member in _near_leader(s, cheapest, counted) or cheapest)
    shortlist = Eligibility(finalists, is_placeable=True, groups=eligible.groups)
    picked = pick(requirements, shortlist, s.ledger, run.near, s.zones, run.home)
    assert picked is not None, f"{step} can start"
    member = s.members[picked]
    is_same_zone = member.zone and member.zone == s.zones.get(run.near)
    return Choice(
        picked,
        len(eligible.members),
        len(free),
        input_region=member.region if len(local) < len(preferred) else "",
        hourly_cost=member.hourly_cost if len(cheapest) < len(local) else None,
        leader_region=member.region if len(finalists) < len(cheapest) else "",
        tie_break="" if len(finalists) == 1 else "near" if picked == run.near else "zone" if is_same_zone else "load",
        is_preferred=len(preferred) < len(free),
    )


def _minimal(members: list[Member], key: Callable[[Member], int]) -> list[Member]:
    least = min(map(key, members))
    return [member for member in members if key(member) == least]


def _near_leader(s: State, members: list[Member], kind: str) -> list[Member]:
    """Return the members in the leader's region that lead the least loaded one by less than an attempt per CPU."""
    leader = s.members.get(s.meta.leader)
    if leader is None or not leader.region or all(member.region == leader.region for member in members):
        return []
    least = min(s.ledger.used(member.id, kind) for member in members)
    return [
        member
        for member in members
        if member.region == leader.region
        and s.ledger.used(member.id, kind) - least < max(SLACK + 1, dict(member.resources).get(CPU, 0) // ONE_CPU)
    ]


# The regions that hold a step's inputs


def combine(first: RegionBytes, second: RegionBytes) -> RegionBytes:
    return dict(sorted((Counter(first) + Counter(second)).items())) if first and second else first or second


def record_result(s: State, step: Step, member: str, command: AttemptSettled) -> None:
    """Record where the blobs of a result were produced. That is unknown for a cached one."""
    if member in s.members and (region := s.members[member].region) and parse_reason(command.reason).kind != "cached":
        size = sum(stored_sizes(command.value or b"").values())
        step.output_bytes = {region: size} if size else None


def forward_inputs(s: State, step: Step, value: bytes | None) -> None:
    """Attribute the blobs that a `value` step passes on to the regions of its inputs."""
    if step.input_bytes and stored_sizes(value or b""):
        s.edit(step)
        step.output_bytes = step.input_bytes


def add_to_parent(s: State, scope: Scope, step: Step) -> None:
    """Count a step's blobs as results of its map, group or sub-flow. A loop has those of its latest iteration."""
    if (parent := s.parent_of(scope)) is not None:
        s.edit(parent)
        parent.output_bytes = combine(None if scope.kind == "loop" else parent.output_bytes, step.output_bytes)


def large_inputs(s: State, step: Step) -> dict[str, int]:
    """Return the size of a step's inputs in each region that holds enough to matter.

    Items, iterations and the first steps of a group or sub-flow have the inputs of the enclosing step.
    """
    while not step.ok and (parent := s.parent_of(s.scope_of(step))) is not None:
        step = parent
    return {region: size for region, size in (step.input_bytes or {}).items() if size >= INLINE_BYTES}
