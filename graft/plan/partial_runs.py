"""The plans of runs that were started with `--from` or `--only`, and what a retry or an upgrade reruns of them.

Such a run has three kinds of root nodes: those that it executes, those whose results it *reuses* from another run, and
those that it *excludes*. The engine and the previews share these rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set

from attrs import evolve

from graft.plan.records import Block, Plan
from graft.plan.trees import Tree


def isolate(plan: Plan, name: str) -> Plan:
    """Return the plan for `--only`: it outputs only the result of `name`, and drops its `catch` handlers."""
    nodes = tuple(evolve(node, catch=()) if node.name == name else node for node in plan.root.nodes)
    root = evolve(plan.root, nodes=nodes, outputs=_outputs_of(name))
    return evolve(plan, blocks=(root, *plan.blocks[1:]))


def isolate_like(partial: Plan, flow: Plan) -> Plan:
    """Return `flow` with the isolation, if any, of the plan of a partial run."""
    for node in flow.root.nodes:
        if partial.root.outputs == _outputs_of(node.name):
            return isolate(flow, node.name)
    return flow


def _outputs_of(name: str) -> Tree:
    result = ("call", "default", (("var", f"{name}.out"), ("const", None)), ())
    return ("dict", (("const", name), result))


def still_excluded(
    block: Block, excluded: Set[str], reused: Set[str], rerun: Set[str], named: Iterable[str] = ()
) -> set[str]:
    """Return the excluded nodes that stay so when the nodes in `rerun` and their dependents run again.

    An excluded node runs only if the user has `named` it, or if it supplies an input to a node that the run now
    executes for the first time. That node would otherwise be skipped, and the run would succeed without it.
    """
    remaining = {node.name for node in block.nodes if node.name in excluded}
    if not remaining:
        return remaining
    predecessors = defaultdict[str, list[str]](list)
    successors = defaultdict[str, list[str]](list)
    for node in block.nodes:
        edges = [(source, node.name) for source in (*node.needs, *node.after)]
        edges += [(node.name, catch.to) for catch in node.catch]
        for source, target in edges:
            successors[source].append(target)
            predecessors[target].append(source)

    # Each entry is a node that the rerun affects, and whether it has to run even if it is excluded.
    pending = [(name, False) for name in sorted(rerun - excluded)] + [(name, True) for name in named]
    visited = set[tuple[str, bool]]()
    while pending:
        entry = pending.pop()
        if entry in visited:
            continue
        visited.add(entry)
        name, is_required = entry
        pending += ((successor, False) for successor in successors[name])
        if name in reused or (is_required and name in excluded):
            remaining.discard(name)
            pending += ((source, True) for source in predecessors[name] if source in excluded)
    return remaining
