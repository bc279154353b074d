"""The steps that `--from` or `--only` has left out of a run, which a retry or an upgrade must not start."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from graft.engine.graph import BlockGraph
from graft.engine.records import Step
from graft.engine.replay_rules import EXCLUSION_RULES
from graft.engine.state import State
from graft.plan.partial_runs import still_excluded
from graft.statuses import NOT_SELECTED, REUSED


def is_excluded(s: State, graph: BlockGraph, step: Step) -> bool:
    """Return whether a step was left out of its run, and `graph` still has its node."""
    if s.meta.rules < EXCLUSION_RULES or step.scope != 0 or step.reason != NOT_SELECTED or step.attempt:
        return False
    return graph.nodes[step.ordinal].name in graph.ordinals


def excluded_ordinals(
    s: State, graph: BlockGraph, children: Collection[Step], rerun: Iterable[int], named: Iterable[int] = ()
) -> set[int]:
    """Return the ordinals among a scope's `children` that stay excluded. See `still_excluded`."""

    def names(ordinals: Iterable[int]) -> set[str]:
        return {graph.nodes[ordinal].name for ordinal in ordinals}

    excluded = names(step.ordinal for step in children if is_excluded(s, graph, step))
    if not excluded:
        return set()
    reused = names(step.ordinal for step in children if step.reason == REUSED)
    return {graph.ordinals[name] for name in still_excluded(graph.block, excluded, reused, names(rerun), names(named))}
