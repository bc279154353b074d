"""The choice of the nodes that share their searches of the project (see `graft.worker.cache.project`).

A *wave* is treated like a map, so it has the two properties that make this safe for a map's items:

* All its steps were ready before its snapshot. Their positions in the queue prove that, without a clock.
* Whatever waits for one of them waits for all. The last of them lists the files that they have left, and a dependent
  that had changed one by then would pass for its author.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from attrs import frozen

from graft.engine.graph import CATCH, BlockGraph
from graft.engine.hits import needs_only_slot
from graft.engine.state import State
from graft.utilities.caches import BoundedDict, cache_by_identity
from graft.worker.assignment import Assignment
from graft.worker.cache.project import SharedProject

MAX_NARROW_NODES: Final = 32  # So few nodes can afford their own searches, which are more precise.
WAVE_SECONDS: Final = 10.0  # This bounds the work that an interruption, or an edit during the run, can spoil.
MAX_WAVES: Final = 16


@frozen(eq=False)
class _Group:
    """The cached nodes of a block that have the same dependents."""

    # An uncached step may write a file meanwhile, which spoils a whole wave in every run. So its waves are short.
    has_rival: bool


class Waves:
    """The latest wave of each group."""

    def __init__(self) -> None:
        self._latest = BoundedDict[object, tuple[int, SharedProject]](limit=MAX_WAVES)  # with the first later position

    def join(self, state: State, assignment: Assignment) -> SharedProject | None:
        """Return the wave of a cached command that has got a slot, or None if it needs its own snapshots."""
        step = state.steps.get(assignment.key)
        if step is None or assignment.node.for_each is not None or assignment.attempt > 1 or assignment.is_restart:
            return None
        group = _groups(state.graph_of(state.scope_of(step)).static).get(step.ordinal)
        if group is None or not needs_only_slot(state, step):
            return None

        key = (step.run, step.scope, group)
        limit, wave = self._latest.get(key, (0, None))
        if wave is None or step.position >= limit or wave.has_expired:
            wave = SharedProject(min_seconds=0 if group.has_rival else WAVE_SECONDS)
            self._latest[key] = (state.meta.next_position, wave)
        return wave


@cache_by_identity
def _groups(graph: BlockGraph) -> dict[int, _Group]:
    """Return the group of each node that may be in a wave, by ordinal."""
    by_dependents = defaultdict[frozenset[tuple[int, int]], set[int]](set)
    for ordinal in graph.body:
        if graph.nodes[ordinal].cache is not None:
            by_dependents[frozenset(graph.successors[ordinal])].add(ordinal)

    groups: dict[int, _Group] = {}
    for edges, members in by_dependents.items():
        starts_early = any(kind == CATCH or graph.nodes[target].join.startswith("any_") for target, kind in edges)
        if len(members) > MAX_NARROW_NODES and not starts_early:
            groups |= dict.fromkeys(members, _Group(_has_rival(graph, members)))
    return groups


def _has_rival(graph: BlockGraph, members: set[int]) -> bool:
    """Return whether some uncached node runs neither before all the `members` nor after them."""
    others = set(graph.body) - graph.descendants(members)
    return any(graph.nodes[other].cache is None and not members <= graph.descendants([other]) for other in others)
