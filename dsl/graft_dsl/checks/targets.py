"""Checks of a flow's `targets`: they are top-level nodes, and they produce everything that the outputs read."""

from __future__ import annotations

from graft.expressions.trees import free_vars
from graft.plan import Block, Catch, Node
from graft.plan.actions import ValueAction
from graft.plan.joins import DEFAULT_JOIN
from graft.plan.targets import selected_nodes
from graft_dsl.declarations import FlowDecl, NodeDecl
from graft_dsl.suggest import quoted


def check_targets(flow: FlowDecl) -> None:
    """Check the `targets` of a linked flow that has no cycle."""
    if not flow.targets:
        return
    for index, name in enumerate(flow.targets):
        if name not in flow.root.nodes:
            _report_invalid_target(flow, name, index)
    # The selection follows the edges, which are incomplete after an error.
    if not flow.report.errors:
        _check_outputs(flow)


def _report_invalid_target(flow: FlowDecl, name: str, index: int) -> None:
    at = ("targets", index)
    if name in flow.root.finals:
        hint = "remove it: `finally` nodes always run"
        flow.report.error("GR225", f"{quoted(name)} is a `finally` node, so it cannot be a target", at, suggestion=hint)
        return
    for group in flow.root.nodes.values():
        if group.block is not None and group.block.find(name):
            message = f"{quoted(name)} is inside the group {quoted(group.name)}, so it cannot be a target"
            flow.report.error("GR225", message, at, suggestion=f"name the group: `{group.name}`")
            return
    guess = flow.report.closest(name, flow.root.nodes)
    flow.report.error(
        "GR225",
        f"{quoted(name)} is a target, but there is no such node",
        at,
        expected="the name of a top-level node",
        suggestion=guess and f"did you mean `{guess}`?",
    )


def _check_outputs(flow: FlowDecl) -> None:
    graph = Block("flow", flow.name, tuple(map(_edges_of, flow.root.nodes.values())))
    omitted = flow.root.nodes.keys() - selected_nodes(graph, set(flow.targets))
    for leaf in flow.output_leaves:
        read = {variable.partition(".")[0] for variable in free_vars(leaf.tree) if "." in variable}
        for name in sorted(read & omitted):
            flow.report.error(
                "GR225",
                f"an output reads {quoted(name)}, which does not run because no target depends on it",
                leaf.at,
                suggestion=f"add `{name}` to `targets`, or remove the output",
            )


def _edges_of(node: NodeDecl) -> Node:
    """Return a node of a plan that has only what the selection depends on."""
    return Node(
        node.name,
        ValueAction(("const", None)),
        needs=tuple(node.needs),
        after=tuple(node.after),
        join=node.keys.get("join", DEFAULT_JOIN),
        catch=tuple(Catch((), rule["to"]) for rule in node.keys.get("catch", ())),
    )
