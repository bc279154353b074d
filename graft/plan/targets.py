"""The plan of a run with targets: its target nodes, their dependencies and their handlers.

The other nodes are removed from the plan, which records those of `--up-to` in `Plan.up_to`. The engine sees an ordinary
flow, so no retry can start them, and an upgrade selects from the new flow again.

The compiler applies a flow's own `targets` in the same way, so they hold for every kind of start. The plan keeps what
they have removed in `Plan.all_blocks`, because `--up-to` may select from a deployed flow, which has no source.

Excluding them when the run starts, as `--only` does, was rejected. That fixes a set of names, so an upgrade would run
every new node and miss a target's new dependencies. Such a run could not wait for its concurrency key either.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from typing import Any, Final

from attrs import astuple, evolve, has

from graft.errors import UsageError
from graft.plan.actions import GroupAction, ValueAction
from graft.plan.partial_runs import names_read, outputs_of, whole_flow
from graft.plan.placement import anchor_names
from graft.plan.records import Block, Node, Plan
from graft.plan.validators import is_validator, retain_validators

_PLACEHOLDER: Final = Node("", ValueAction(("const", None)), when=("const", False), doc="not selected by `--up-to`")
"""The replacement of a removed node that a handler or a `finally` node refers to. It is always skipped."""

_UNTARGETED: Final = evolve(_PLACEHOLDER, doc="not selected by `targets`")
"""The same, for a node that the flow's own `targets` have removed."""


def with_targets(flow: Plan, targets: Iterable[str], given: Iterable[str] = ()) -> Plan:
    """Return the plan that runs the given root nodes and outputs their results.

    The params that it does not read become optional, except for those that the run is `given`.
    """
    flow = whole_flow(flow)
    up_to = tuple(sorted(set(targets)))
    root = evolve(flow.root, outputs=outputs_of(*up_to))
    partial = evolve(flow, blocks=(root, *flow.blocks[1:]), hooks=partial_hooks(flow.hooks), up_to=up_to)
    return _with_optional_params(_narrowed(partial, {0: up_to}, _PLACEHOLDER), given)


def with_declared_targets(flow: Plan, targets: Mapping[int, Iterable[str]]) -> Plan:
    """Apply the `targets` of a flow and of its sub-flows, which are given by the numbers of their blocks."""
    own = tuple(sorted(set(targets.get(0, ()))))
    if inner := {number: names for number, names in targets.items() if number}:
        flow = _narrowed(flow, inner, _UNTARGETED)
    if not own or len(selected_nodes(flow.root, set(own))) == len(flow.root.nodes):
        return flow
    plan = _with_optional_params(_narrowed(flow, {0: own}, _UNTARGETED), ())
    return evolve(plan, targets=own, all_blocks=flow.blocks)


def _narrowed(flow: Plan, targets: Mapping[int, Iterable[str]], placeholder: Node) -> Plan:
    """Remove the nodes that their targets do not select from the blocks with these numbers."""
    blocks = list(flow.blocks)
    for number, names in targets.items():
        selected = selected_nodes(blocks[number], set(names))
        nodes = tuple(node for node in blocks[number].nodes if node.name in selected)
        blocks[number] = evolve(blocks[number], nodes=nodes)

    anchors = anchor_names(evolve(flow, blocks=_reachable_blocks(tuple(blocks)))) or ()
    for number in targets:
        block = blocks[number]
        referenced = set(anchors)
        for node in (*block.nodes, *block.finals):
            referenced.update(node.needs, node.after)
            # A `finally` node has no edges from the nodes that it reads.
            referenced.update(variable.partition(".")[0] for variable in names_read(flow, node))
        missing = referenced - {node.name for node in block.nodes}
        placeholders = (
            evolve(placeholder, name=node.name) for node in flow.blocks[number].nodes if node.name in missing
        )
        blocks[number] = evolve(block, nodes=(*block.nodes, *placeholders))
    return evolve(flow, blocks=_reachable_blocks(tuple(blocks)))


def _with_optional_params(plan: Plan, given: Iterable[str]) -> Plan:
    """Make the required params optional, and remove their validators, unless they are read or `given`."""
    names = {param.name for param in plan.root.params}
    unread = {param.name for param in plan.root.params if param.is_required} - {*given}
    unread -= _params_in_use(plan, [retain_validators(plan.root, ()), plan.hooks])
    params = tuple(evolve(param, is_optional=True) if param.name in unread else param for param in plan.root.params)
    root = retain_validators(evolve(plan.root, params=params), names - unread)
    return evolve(plan, blocks=(root, *plan.blocks[1:]))


def params_behind(plan: Plan, names: Iterable[str]) -> set[str]:
    """Return the params that decide the results of root nodes: those that they and their ancestors may read."""
    graph = _Dependencies(plan.root)
    return _params_in_use(plan, [graph.nodes[name] for name in graph.closure(graph.nodes.keys() & names)])


def _params_in_use(plan: Plan, pending: list[Any]) -> set[str]:
    """Return the params that the given parts of `plan` may read."""
    names: set[str] = set()
    while pending:
        match part := pending.pop():
            case ("attr", ("var", "params"), name):
                names.add(name)
            case ("var", "params"):
                return {param.name for param in plan.root.params}
            case tuple():
                pending += part
            case _ if has(type(part)):
                pending += astuple(part, recurse=False)
        # A sub-flow has its own params.
        if isinstance(part, GroupAction):
            pending.append(plan.blocks[part.block])
    return names


def with_same_targets(old: Plan, flow: Plan) -> Plan:
    """Return `flow` with the targets, if any, of a run's plan. Raises UsageError if it lacks one of them."""
    if not old.up_to or flow.up_to == old.up_to:
        return flow
    if missing := set(old.up_to) - {node.name for node in flow.declared_blocks[0].nodes}:
        raise UsageError(
            f"the run was started with --up-to {min(missing)}, but the new flow has no such node",
            hint="restore the node, or start a new run",
        )
    return with_targets(flow, old.up_to, (param.name for param in old.root.params if not param.is_optional))


def partial_hooks(hooks: Iterable[Node]) -> tuple[Node, ...]:
    """Remove the `success` hook, which reports that the whole flow has run and may read its outputs."""
    return tuple(hook for hook in hooks if hook.name != "success")


def omitted_nodes(plan: Plan, names: Iterable[str]) -> set[str]:
    """Return those of a flow's root nodes that `--up-to` or `targets` has left out of `plan`."""
    if not (plan.up_to or plan.targets):
        return set()
    return set(names) - {node.name for node in plan.root.nodes if not is_placeholder(node)}


def is_placeholder(node: Node) -> bool:
    """Return whether a node only stands in for one that was left out."""
    return node.doc in (_PLACEHOLDER.doc, _UNTARGETED.doc)


class _Dependencies:
    """The incoming edges of a block's nodes. A handler also depends on the nodes whose failures it catches."""

    def __init__(self, block: Block) -> None:
        self.nodes = {node.name: node for node in block.nodes}
        self.caught: dict[str, set[str]] = {name: set() for name in self.nodes}
        for node in block.nodes:
            for catch in node.catch:
                self.caught[catch.to].add(node.name)

    def closure(self, names: Iterable[str]) -> set[str]:
        """Return the given nodes and their transitive dependencies."""
        reached: set[str] = set()
        pending = list(names)
        while pending:
            node = self.nodes[pending.pop()]
            if node.name not in reached:
                reached.add(node.name)
                pending += (*node.needs, *node.after, *self.caught[node.name])
        return reached


def selected_nodes(block: Block, targets: Set[str]) -> set[str]:
    """Return the names of the nodes to run."""
    graph = _Dependencies(block)
    selected = graph.closure([*targets, *filter(is_validator, graph.nodes)])
    last_targets = targets - graph.closure(need for name in targets for need in graph.nodes[name].needs)

    # These nodes run only after a failure. The successors of a handler count, since one of them may fail the run.
    handling: set[str] = set()

    def handles_failure(node: Node) -> bool:
        follows_handler = bool(node.needs) and handling.issuperset(node.needs) and node.join != "all_done"
        return follows_handler or not graph.caught[node.name].isdisjoint(selected)

    while added := [node for node in block.nodes if node.name not in handling and handles_failure(node)]:
        for node in added:
            handling.add(node.name)
            selected.add(node.name)
            # A handler that `test` shares with `release` may read `release.error`, which must not start `release`.
            boundary = last_targets | (graph.caught[node.name] - selected)
            for name in node.after:
                inputs = graph.closure([name])
                if inputs.isdisjoint(boundary):
                    selected.update(inputs)
    return selected


def _reachable_blocks(blocks: tuple[Block, ...]) -> tuple[Block, ...]:
    """Remove the groups and sub-flows that no node opens, and renumber the others."""
    reached = {0}
    for number, block in enumerate(blocks):  # A node opens only later blocks.
        if number not in reached:
            continue
        for node in (*block.nodes, *block.finals):
            for part in filter(None, (node, node.check, node.undo)):
                if (opened := part.action.opens()) is not None:
                    reached.add(opened)
    numbers = {old: new for new, old in enumerate(sorted(reached))}

    def renumber(node: Node) -> Node:
        action: Any = node.action
        if (opened := action.opens()) is not None:
            action = evolve(action, block=numbers[opened])
        check = node.check and renumber(node.check)
        undo = node.undo and renumber(node.undo)
        return evolve(node, action=action, check=check, undo=undo)

    return tuple(
        evolve(block, nodes=tuple(map(renumber, block.nodes)), finals=tuple(map(renumber, block.finals)))
        for number, block in enumerate(blocks)
        if number in reached
    )
