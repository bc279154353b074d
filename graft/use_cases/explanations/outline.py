"""Traversal of plans in dependency order, and the mapping from steps to their nodes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from graphlib import TopologicalSorter
from typing import TYPE_CHECKING

from graft.api.json_records import walk_steps
from graft.plan import Block, Node, Plan
from graft.plan.added_nodes import GROUP
from graft.plan.calls import is_async
from graft.plan.migration import nodes_of
from graft.plan.undo_blocks import SUFFIX

if TYPE_CHECKING:
    from graft.api.runs import RunView, StepView

MAX_DETAIL = 60
_INDEX = re.compile(r"\[[^\]]*\]")  # an item's index or key


def stage_numbers(plan: Plan) -> dict[str, int]:
    """Assign each node a stage number. Within a group, a node depends only on lower stages."""
    stages: dict[str, int] = {}
    last: dict[str, int] = {}  # each group's highest stage, which its `finally` nodes follow
    for _, path, node, is_final in walk(plan):
        group = path.removesuffix(node.name)
        before = [stages.get(group + dependency, 0) for dependency in (*node.needs, *node.after)]
        number = stages[path] = max(stages.get(path, 1), 1 + max(before, default=0), 1 + is_final * last.get(group, 0))
        for catch in node.catch:
            stages[group + catch.to] = max(stages.get(group + catch.to, 1), number + 1)
        if not is_final:
            last[group] = max(last.get(group, 0), number)
    return stages


def caught_by(plan: Plan) -> dict[str, list[str]]:
    """Map the path of each `catch` handler to the nodes whose failures it handles."""
    handlers: dict[str, list[str]] = {}
    for _, path, node, _ in walk(plan):
        for name in dict.fromkeys(catch.to for catch in node.catch):
            handlers.setdefault(path.removesuffix(node.name) + name, []).append(node.name)
    return handlers


def walk(plan: Plan, parent: str = "", block: int = GROUP) -> Iterator[tuple[int, str, Node, bool]]:
    """Yield (depth, path, node, is_final) for every node, depth first and in dependency order.

    For a dynamically added or called plan, `parent` is the path of the step that opened its `block`.
    """
    waiting = [_entries(plan.blocks[block], 0, f"{parent}/") if parent else _entries(plan.root, 0, "")]
    while waiting:
        entry = next(waiting[-1], None)
        if entry is None:
            waiting.pop()
            continue
        yield entry
        depth, path, node, _ = entry
        if (inner := node.action.opens()) is not None:
            waiting.append(_entries(plan.blocks[inner], depth + 1, path + "/"))


def walk_nodes(plan: Plan, block: Block, prefix: str = "", directory: str = "") -> Iterator[tuple[str, Node, str]]:
    """Yield every node at any depth with its path and the directory of its flow."""
    directory = block.directory if block.kind == "flow" else directory
    for node in nodes_of(block):
        yield prefix + node.name, node, directory
        if (inner := node.action.opens()) is not None:
            yield from walk_nodes(plan, plan.blocks[inner], f"{prefix}{node.name}/", directory)


def run_nodes(view: RunView) -> dict[str, Node]:
    """Return a run's nodes by path, including dynamically added ones and calls. Look steps up with `node_at`.

    The items of a map share their nodes, but each async flow among them makes its own calls. So the steps of such a
    call are also listed under their own paths.
    """
    nodes = plan_nodes(view.plan)
    for step, template in run_calls(view):
        called = _with_undos_and_checks({path: node for path, node, _ in walk_call(step, template)})
        nodes |= called
        if "[" in step.path:
            paths = (step.path + SUFFIX, *(inner.path for inner in walk_steps((step,))))
            nodes.update((path, called[plan_path(path)]) for path in paths if plan_path(path) in called)
    for addition in view.added:
        nodes |= plan_nodes(addition.plan, plan_path(addition.path))
    return nodes


def node_at(nodes: Mapping[str, Node], path: str) -> Node:
    """Return the node of a step, given the `run_nodes`. Raises KeyError."""
    return nodes.get(path) or nodes[plan_path(path)]


def run_calls(view: RunView) -> Iterator[tuple[StepView, Plan]]:
    """Yield the steps that async flows have called, parents first, with their templates."""
    templates = {template.key: template.plan for template in view.templates}
    for step in walk_steps(view.steps) if templates else ():
        if step.call is not None:
            yield step, templates[step.call.template]


def walk_call(step: StepView, template: Plan) -> Iterator[tuple[str, Node, bool]]:
    """Yield (path, node, is_final) for a call, and for the nodes of the flow that it calls, if any."""
    path, node = plan_path(step.path), template.root.nodes[0]
    yield path, node, False
    if (block := node.action.opens()) is not None:
        yield from (entry[1:] for entry in walk(template, path, block))


def block_of(view: RunView, path: str) -> Block | None:
    """Return the block of a step's scope, or None if the step is a check or was added dynamically."""
    plan, block = view.plan, view.plan.root
    templates, parts = {step.path: template for step, template in run_calls(view)}, path.split("/")
    for depth, part in enumerate(parts[:-1], 1):
        if template := templates.get("/".join(parts[:depth])):
            plan, node = template, template.root.nodes[0]
        else:
            node = next(node for node in (*block.nodes, *block.finals) if node.name == plan_path(part))
        if (opened := node.action.opens()) is None:
            return None
        block = plan.blocks[opened]
    return block


def has_async_flow(plan: Plan) -> bool:
    """Return whether a plan is an async flow, or has one among its sub-flows."""
    return any(map(is_async, plan.blocks))


def plan_nodes(plan: Plan, parent: str = "") -> dict[str, Node]:
    """Return a plan's nodes by path, including `undo` and `check` nodes."""
    return _with_undos_and_checks({path: node for _, path, node, _ in walk(plan, parent)})


def _with_undos_and_checks(nodes: dict[str, Node]) -> dict[str, Node]:
    undos = {path + SUFFIX: node.undo or node for path, node in nodes.items()}
    tasks = nodes | {path + SUFFIX: node.undo for path, node in nodes.items() if node.undo is not None}
    checks = {f"{path}/{node.check.name}": node.check for path, node in tasks.items() if node.check is not None}
    return nodes | undos | checks


def layer_depth(path: str) -> int:
    """Return how many of `Node.layers` enclose a step. For example, `pick[eu][2]` is inside two."""
    return path.rpartition("/")[2].count("[")


def _entries(block: Block, depth: int, prefix: str) -> Iterator[tuple[int, str, Node, bool]]:
    for nodes, is_final in ((block.nodes, False), (block.finals, True)):
        for node in topological_order(nodes):
            yield depth, prefix + node.name, node, is_final


def topological_order(nodes: tuple[Node, ...]) -> list[Node]:
    """Sort nodes topologically, otherwise preserving their source order."""
    names = {node.name: node for node in nodes}
    before = {
        node.name: [dependency for dependency in (*node.needs, *node.after) if dependency in names] for node in nodes
    }
    for node in nodes:
        for catch in node.catch:
            before[catch.to].append(node.name)
    return [names[name] for name in TopologicalSorter(before).static_order()]


def describe_node(node: Node) -> str:
    """Return a short description of a node."""
    from graft.expressions import render
    from graft.utilities.safe_text import truncate

    text = " ".join(node.action.summary().removeprefix(f"{node.kind} ").split())
    per_item = "per item" if node.for_each is not None else ""
    until = "" if node.repeat is None else truncate(f"until {render(node.repeat.until)}", MAX_DETAIL)
    when = "" if node.when is None else truncate(f"only when {render(node.when)}", MAX_DETAIL)
    return "  ".join(part for part in (truncate(text, MAX_DETAIL), when, per_item, until) if part)


def downstream_nodes(block: Block, name: str) -> set[str]:
    """Return every node downstream of `name`, through dependencies or `catch` clauses."""
    after: dict[str, list[str]] = {}
    for node in block.nodes:
        for before in (*node.needs, *node.after):
            after.setdefault(before, []).append(node.name)
        for catch in node.catch:
            after.setdefault(node.name, []).append(catch.to)
    downstream: set[str] = set()
    waiting = [name]
    while waiting:
        for dependent in after.get(waiting.pop(), ()):
            if dependent not in downstream:
                downstream.add(dependent)
                waiting.append(dependent)
    return downstream - {name}


def root_name(path: str) -> str:
    """Return the name of the top-level node that a step belongs to."""
    return path.partition("/")[0].partition("[")[0]


def plan_path(path: str) -> str:
    """Return the path of a step's node."""
    parent, slash, last = _INDEX.sub("", path).rpartition("/")
    if last == "check" and parent.endswith(SUFFIX):
        return f"{plan_path(parent)}/{last}"
    return parent.replace(SUFFIX, "") + slash + last
