"""The choice of the targeted faults that a sweep tries, and the treatment of what they find."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

from graft.plan.sim_settings import CANCEL, INVARIANT_KINDS, TARGETED_FAULTS
from graft.sim.faults import Fault
from graft.sim.flow.task_faults import TaskPoint
from graft.sim.rng import stream

ASSUMPTIONS: Final = frozenset({*INVARIANT_KINDS, "assertion", "left_behind"})
"""The rules that a correct flow may break when it is cancelled.

Users write their checks for runs that succeed or fail. And a run that is cancelled during its last step leaves that
step's effect behind, although no failure could.
"""


def sample_points[T](courses: Iterable[tuple[T, Sequence[TaskPoint]]], kinds: Container[str]) -> list[tuple[T, Fault]]:
    """Return the first and the last fault of each site, each with the first course that reaches the site.

    Any prefix is a good sample: every step and wait comes once before any comes again.
    """
    first: dict[str, tuple[T, Fault]] = {}
    last: dict[str, tuple[T, Fault]] = {}
    for course, points in courses:
        known = set(first)
        for fault, site in points:
            if fault.kind in kinds and site not in known:
                (last if site in first else first)[site] = (course, fault)
    # A cancellation after a task's effect shows more than one before it.
    after_effect = {fault.step for _, fault in first.values() if fault.kind == CANCEL and fault.times}

    def is_early(entry: tuple[T, Fault]) -> bool:
        fault = entry[1]
        return fault.kind == CANCEL and not fault.times and fault.step in after_effect

    return [*sorted(first.values(), key=is_early), *last.values()]


def draw_targeted(seed: int, points: Sequence[TaskPoint], named: Container[str]) -> Iterator[Fault]:
    """Yield the targeted faults that join a seed's own. Half of the seeds get each kind that the user has named."""
    for kind in TARGETED_FAULTS:
        faults = [point.fault for point in points if point.fault.kind == kind]
        rng = stream(seed, kind)
        if kind in named and faults and rng.chance(500):
            yield rng.choice(faults)
