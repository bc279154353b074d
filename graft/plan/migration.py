"""Comparison and alignment of two plans of a flow, for upgrades.

Records identify nodes by block and ordinal, so the new plan preserves the old ordinals (`Block.places`).

Nodes are matched by path. A node is unchanged if its action, inputs and items are the same. Retries, timeouts and
placement do not affect its result, so they are ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Literal

import msgspec
from attrs import evolve

from graft.errors import PlanError
from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan.calls import FUNCTION_NAME, is_function
from graft.plan.codec import plan_hash
from graft.plan.corrections import comparable_params
from graft.plan.flow_paths import inherit_flow_paths
from graft.plan.placement import with_executor
from graft.plan.records import Block, Node, Plan
from graft.plan.validators import is_validator, retain_validators, validated_params

ChangeKind = Literal["same", "changed", "new", "gone"]


class NodeChange(msgspec.Struct, frozen=True):
    """The change to one node, with its block and ordinal in the new plan. `is_inside` marks changes in its block."""

    path: str
    fate: ChangeKind
    place: tuple[int, int]
    is_inside: bool = False


def align_plan(old: Plan, new: Plan) -> Plan:
    """Return `new` with the ordinals of `old`, reserving those of removed nodes. Raises PlanError.

    It inherits the `--executor` of `old` unless it has its own.
    """
    new = inherit_flow_paths(old, new)
    new = align_validators(old, with_executor(new, new.executor or old.executor))
    places: dict[int, tuple[str, ...]] = {}
    for before, number in _pairs(old, new):
        names = dict.fromkeys(names_of(before))
        added = [node.name for node in nodes_of(new.blocks[number]) if node.name not in names]
        if places.setdefault(number, (*names, *added)) != (*names, *added):
            name = new.blocks[number].name
            raise PlanError(f"`{name}` is now used in several places whose steps are numbered differently")
    blocks = (
        evolve(block, places=places.get(number, ()) if places.get(number) != _as_written(block) else ())
        for number, block in enumerate(new.blocks)
    )
    return evolve(new, blocks=tuple(blocks))


def align_validators(old: Plan, new: Plan) -> Plan:
    """Remove the validators that `old` lacks. Every step depends on them, so all would run again."""
    blocks = list(new.blocks)
    for before, number in _pairs(old, new):
        blocks[number] = retain_validators(blocks[number], validated_params(before))
    return evolve(new, blocks=tuple(blocks))


def as_written(plan: Plan) -> Plan:
    """Return a plan without the ordinals preserved by upgrades."""
    if not any(block.places for block in plan.blocks):
        return plan
    return evolve(plan, blocks=tuple(evolve(block, places=()) for block in plan.blocks))


def short_hash(plan: Plan) -> str:
    """Return a plan's abbreviated hash, ignoring upgrades, its namespace and its paths."""
    return plan_hash(evolve(as_written(plan), namespace=DEFAULT_NAMESPACE, flow_paths=()))[:8]


def names_of(block: Block) -> tuple[str, ...]:
    """Return a block's node names by ordinal, including removed nodes."""
    return block.places or _as_written(block)


def nodes_of(block: Block) -> tuple[Node, ...]:
    return (*block.nodes, *block.finals)


def shape(node: Node) -> tuple[object, ...]:
    """Return the properties that determine the structure of a node's records."""
    return node.layers, "task" if node.action.is_task else node.kind, node.expands


def _as_written(block: Block) -> tuple[str, ...]:
    return tuple(node.name for node in nodes_of(block))


def _pairs(old: Plan, new: Plan) -> Iterator[tuple[Block, int]]:
    """Yield each block of `old` with the index of its counterpart in `new`."""
    pending = [(0, 0)]
    for before, number in pending:
        yield old.blocks[before], number
        nodes = {node.name: node for node in nodes_of(old.blocks[before])}
        for node in nodes_of(new.blocks[number]):
            opened = node.action.opens()
            known = nodes[node.name].action.opens() if node.name in nodes else None
            if opened is not None and known is not None and (known, opened) not in pending:
                pending.append((known, opened))


def compare_plans(old: Plan, new: Plan, kept: Iterable[str] = (), stale: Iterable[str] = ()) -> list[NodeChange]:
    """Return a change for every node of `new`, followed in each block by the removed nodes.

    Paths in `kept` and their descendants count as unchanged if their shape is the same. Paths in `stale` count as
    changed regardless of their definition.
    """
    changes: list[NodeChange] = []
    _compare(old, new, (0, 0), "", frozenset(kept), changes)
    for path in stale:
        for index, change in enumerate(changes):
            if change.path == path and change.fate == "same":
                changes[index] = msgspec.structs.replace(change, fate="changed")
            elif path.startswith(f"{change.path}/") and change.fate == "same":
                changes[index] = msgspec.structs.replace(change, is_inside=True)
    return changes


def _compare(
    old: Plan, new: Plan, blocks: tuple[int, int], prefix: str, kept: frozenset[str], changes: list[NodeChange]
) -> bool:
    """Append the changes between two blocks, and return whether they differ."""
    before = {node.name: node for node in nodes_of(old.blocks[blocks[0]])}
    numbers = {name: number for number, name in enumerate(names_of(new.blocks[blocks[1]]))}
    differs = False
    for node in nodes_of(new.blocks[blocks[1]]):
        path, location, previous = prefix + node.name, (blocks[1], numbers[node.name]), before.pop(node.name, None)
        at = len(changes)
        if previous is None:
            change = NodeChange(path, "new", location)
        else:
            is_kept = any(path == kept_path or path.startswith(f"{kept_path}/") for kept_path in kept) and shape(
                previous
            ) == shape(node)
            is_kept |= is_validator(node.name)  # a param keeps its value
            fate: ChangeKind = (
                "same" if is_kept or _own_definition(old, previous) == _own_definition(new, node) else "changed"
            )
            opened = (previous.action.opens(), node.action.opens())
            is_inside = None not in opened and _compare(old, new, opened, f"{path}/", kept, changes)  # type: ignore[arg-type]
            change = NodeChange(path, fate, location, is_inside)
        changes.insert(at, change)
        differs |= change.fate != "same" or change.is_inside
    changes += (NodeChange(prefix + name, "gone", (blocks[1], -1)) for name in before)
    return differs or bool(before)


def definition(plan: Plan, node: Node) -> tuple[Any, ...]:
    """Return everything that determines a node's result, including nested nodes."""
    opened = node.action.opens()
    inner = (
        ()
        if opened is None
        else tuple((child.name, definition(plan, child)) for child in nodes_of(plan.blocks[opened]))
    )
    return _own_definition(plan, node), inner


def _own_definition(plan: Plan, node: Node) -> tuple[Any, ...]:
    """Return a node's `definition` without its nested nodes."""
    if is_function(node):  # it replays its history, whatever its code
        return (FUNCTION_NAME,)
    action: Any = node.action
    opened = action.opens()
    block_fields = None
    if opened is not None:
        action, block = evolve(action, block=0), plan.blocks[opened]  # the index depends on other nodes
        block_fields = (block.kind, block.name, comparable_params(block), block.outputs, block.state, block.directory)
    items = node.for_each and (node.for_each.items, node.for_each.name, node.for_each.each_key)
    return action, block_fields, node.when, items, node.repeat and node.repeat.until, node.returns, node.expands


def nodes_to_rerun(changes: Iterable[NodeChange]) -> tuple[tuple[tuple[int, int], ...], tuple[tuple[int, int], ...]]:
    """Return the locations of the nodes to rerun, and of the nodes that contain them."""
    changes = list(changes)
    rerun = {change.place for change in changes if change.fate in ("new", "changed")}
    inside = {change.place for change in changes if change.is_inside and change.place not in rerun}
    return tuple(sorted(rerun)), tuple(sorted(inside))
