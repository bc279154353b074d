"""The steps that an approval is meant to hold back.

These are its dependents, except for those that handle a missing answer themselves: a task that receives the verdict, a
second wait, a race, and everything after them. Conditions need no analysis, because the simulation evaluates them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping
from graphlib import TopologicalSorter

from graft.expressions.trees import walk
from graft.plan import Node
from graft.plan.actions import TASK_KINDS, HttpAction, WaitAction, evaluated_fields
from graft.plan.trees import Tree
from graft.sim.flow.invariants import PlannedStep


def gated_steps(planned: Mapping[str, PlannedStep]) -> dict[str, frozenset[str]]:
    """Return the gated steps of each approval that can expire without approving."""
    gated = {}
    for name, step in planned.items():
        action = step.node.action
        if isinstance(action, WaitAction) and action.what == "approval" and not _approves_by_default(action):
            remarks = {
                "by",
                "at",
                *(field.name for field in action.fields if field.type == "string" and not field.values),
            }
            gated[name] = frozenset(_dependents(planned, name, remarks))
    return gated


def may_write(node: Node) -> bool:
    """Return whether a step may change anything, other than by sending a notification."""
    is_read = isinstance(node.action, HttpAction) and node.action.method in ("GET", "HEAD", "OPTIONS")
    return node.kind in TASK_KINDS and node.kind != "notify" and node.effect != "pure" and not is_read


def _approves_by_default(action: WaitAction) -> bool:
    """Return whether `on_timeout` sets `approved` to anything but a literal false."""
    match action.default:
        case ("dict", *entries):
            return bool(dict(entries).get(("const", "approved"), ("const", False)) != ("const", False))
    return action.default is not None


def _dependents(planned: Mapping[str, PlannedStep], gate: str, remarks: Container[str]) -> Iterator[str]:
    """Yield the steps that `gate` holds back. `remarks` are the fields of its result that carry no verdict."""
    source = planned[gate].node
    if source.repeat is not None:  # it asks again
        return
    prefix = gate.removesuffix(source.name)
    siblings = {
        step.node.name: step.node
        for name, step in planned.items()
        if name == prefix + step.node.name and step.is_final == planned[gate].is_final
    }
    edges = {name: {*node.needs, *node.after} & siblings.keys() for name, node in siblings.items()}
    for name, node in siblings.items():
        for catch in node.catch:
            edges[catch.to].add(name)
    # `informed` nodes carry the verdict without acting on it, so a node that reads their results receives it too.
    # `handled` nodes deal with a missing answer themselves, which also covers everything after them.
    downstream, informed, handled = {source.name}, {source.name}, set[str]()
    for name in TopologicalSorter(edges).static_order():
        if not edges[name] & downstream:
            continue
        downstream.add(name)
        node = siblings[name]
        inner = {path: step.node for path, step in planned.items() if f"{path}/".startswith(f"{prefix}{name}/")}
        is_informed = any(_reads_verdict(part, informed, remarks) for part in inner.values())
        has_inner_wait = any(part.kind == "wait" for part in inner.values())
        if edges[name] & handled or node.join == "any_succeeded" or has_inner_wait:
            handled.add(name)
        elif is_informed:
            (informed if node.kind in ("value", "notify") else handled).add(name)
        else:
            yield from (path for path, part in inner.items() if may_write(part))
    if prefix and len(downstream) == 1:  # the enclosing group or sub-flow is the gate
        yield from _dependents(planned, prefix.removesuffix("/"), remarks)


def _reads_verdict(node: Node, sources: Container[str], remarks: Container[str]) -> bool:
    """Return whether a node's inputs read more from `sources` than their remarks."""
    trees: list[Tree] = [getattr(node.action, name) for name in evaluated_fields(type(node.action))]
    trees += [] if node.for_each is None else [node.for_each.items]
    reads = Counter[str]()
    for part in (part for tree in trees if isinstance(tree, tuple) for part in walk(tree)):
        match part:
            case ("var", variable):
                reads[variable] += 1
            case ("attr", ("var", variable), field) if field in remarks:
                reads[variable] -= 1
    return any(variable.partition(".")[0] in sources for variable in +reads)
