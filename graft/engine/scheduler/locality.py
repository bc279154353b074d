"""Tracking of the regions that hold a step's inputs.

Inline results are in the log, and so in every region. Only blobs count, in the region that produced them. Finished
steps are evicted from memory, so sizes are passed along `needs` edges and up to enclosing steps as each one succeeds.
"""

from __future__ import annotations

from collections import Counter

from graft.engine.commands import AttemptSettled
from graft.engine.cost_records import RegionBytes
from graft.engine.records import Scope, Step
from graft.engine.state import State
from graft.plan.artifacts import stored_sizes
from graft.plan.spilled import INLINE_BYTES
from graft.statuses import CACHED


def combine(first: RegionBytes, second: RegionBytes) -> RegionBytes:
    return dict(sorted((Counter(first) + Counter(second)).items())) if first and second else first or second


def record_result(s: State, step: Step, member: str, command: AttemptSettled) -> None:
    """Record where the blobs of a result were produced. That is unknown for a cached one."""
    if member in s.members and (region := s.members[member].region) and not command.reason.startswith(CACHED):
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
