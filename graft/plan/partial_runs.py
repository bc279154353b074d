"""The plans of runs that were started with `--from` or `--only`, and what a retry or an upgrade reruns of them.

Such a run has three kinds of root nodes: those that it executes, those whose results it *reuses* from another run, and
those that it *excludes*. The engine and the previews share these rules.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Set
from typing import Any

import attrs
from attrs import evolve

from graft.plan.actions import Action
from graft.plan.placement import with_executor
from graft.plan.records import Block, Node, Plan
from graft.plan.trees import Tree


def whole_flow(plan: Plan) -> Plan:
    """Return the plan that a flow would have without its `targets` (`graft.plan.targets`)."""
    if not plan.all_blocks:
        return plan
    whole = evolve(plan, blocks=plan.all_blocks, targets=(), all_blocks=(), executor="")
    return with_executor(whole, plan.executor)


def isolate(plan: Plan, name: str) -> Plan:
    """Return the plan for `--only`: it outputs only the result of `name`, and drops its `catch` handlers."""
    nodes = tuple(evolve(node, catch=()) if node.name == name else node for node in plan.root.nodes)
    root = evolve(plan.root, nodes=nodes, outputs=outputs_of(name))
    return evolve(plan, blocks=(root, *plan.blocks[1:]))


def isolate_like(partial: Plan, flow: Plan) -> Plan:
    """Return `flow` with the isolation, if any, of the plan of a partial run."""
    # A run of a node outside the flow's `targets` has the plan of the whole flow.
    source = flow if partial.targets else whole_flow(flow)
    name = isolated_node(partial.root.outputs)
    return isolate(source, name) if any(node.name == name for node in source.root.nodes) else flow


def isolated_node(outputs: Tree | None) -> str:
    """Return the node for which `isolate` has built these outputs, or ""."""
    match outputs:
        case ("dict", (("const", str(name)), _)) if outputs == outputs_of(name):
            return name
    return ""


def declared_outputs(outputs: Tree) -> Tree:
    """Return a flow's own outputs, in an equivalent form if theirs is the one that marks a plan for `--only`."""
    name = isolated_node(outputs)
    return ("dict", (("const", name), _or_null(_or_null(("var", f"{name}.out"))))) if name else outputs


def outputs_of(*names: str) -> Tree:
    """Build the outputs of a partial run: a table of the given nodes' results, with null for those that have none."""
    return ("dict", *((("const", name), _or_null(("var", f"{name}.out"))) for name in names))


def _or_null(value: Tree) -> Tree:
    return ("call", "default", (value, ("const", None)), ())


def names_read(plan: Plan, node: Node) -> set[str]:
    """Return the variables that a node and its children read, such as `fetch.out`."""
    names: set[str] = set()
    waiting: list[Any] = [node]
    while waiting:
        item = waiting.pop()
        if isinstance(item, tuple):
            names.update(item[1:] if item[:1] == ("var",) else ())
            waiting += item
        elif attrs.has(type(item)):
            waiting += (getattr(item, field.name) for field in attrs.fields(type(item)))
        if isinstance(item, Action) and (index := item.opens()) is not None:
            block = plan.blocks[index]
            if block.kind == "group":  # A sub-flow has its own names.
                waiting += (*block.nodes, *block.finals)
    return names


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
