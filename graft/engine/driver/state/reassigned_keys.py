"""Detection of the map items whose idempotency keys a retry or an upgrade gives to other items.

Without `each_key`, an item's key contains its position. If the map runs again with another list, a service may discard
a new item as a repeat of the one that had its position, and may handle an item that has moved twice.

Deriving the key from the item's value would be no cure: an order whose status or timestamp has changed would get a new
key, and be charged again. Only `each_key` can say what identifies an item, so the run gets a notice instead.
"""

from __future__ import annotations

from collections.abc import Iterator

from graft.engine.driver.state.map_items import MapItems
from graft.engine.driver.state.undo_inputs import nodes_with_effects
from graft.engine.driver.state.values import Values
from graft.engine.records import NONE
from graft.ids import KEYED_METHODS, StepKey
from graft.plan import Node, Plan
from graft.plan.actions import HttpAction, NotifyAction


def describe_reassigned_key(values: Values, key: StepKey, data: bytes) -> str:
    """Return the notice for the map step `key` if it starts again with the items `data`, or "" if it needs none."""
    position = next(_reassigned_positions(values, key, MapItems(data)), None)
    if position is None:
        return ""
    return (
        f"the item at position {position} was replaced or moved when the map ran again. Without `each_key`, "
        "idempotency keys follow positions, so a service may have ignored a new item, or handled a moved one twice. "
        'Check the items\' effects. For new runs, set `each_key`, or `effect = "pure"` if they have none'
    )


def _reassigned_positions(values: Values, key: StepKey, new: MapItems) -> Iterator[int]:
    """Yield the positions whose keys an earlier generation may have sent for an item that is no longer there."""
    step = values.step(*key)
    if step is None or new.names is not None:
        return
    parent = values.scope(step.run, step.scope)
    node = values.paths.node(parent, step.ordinal)
    is_untracked = _has_untracked_effect(values.plan_of(parent, step.ordinal).plan, node)
    earlier = [] if step.child == NONE else [values.scope(step.run, step.child)]
    if is_untracked:
        earlier += values.dropped_maps(step.run, values.paths.path(*key))
    for scope in earlier:
        old = values.items(step.run, scope.no)
        if old.names is not None:
            continue
        for position, _ in old.displaced_by(new):
            has_effect = any(nodes_with_effects(values, values.step(step.run, scope.no, position)))
            if has_effect or (is_untracked and position < scope.created):
                yield position


def _has_untracked_effect(plan: Plan, node: Node) -> bool:
    """Return whether a node, or one inside it, may send its key for an effect that the engine does not remember."""
    if node.undo is not None or node.effect in ("once", "pure") or node.cache is not None:
        return False
    if (index := node.action.opens()) is not None:
        block = plan.blocks[index]
        return any(_has_untracked_effect(plan, inner) for inner in (*block.nodes, *block.finals))
    if isinstance(node.action, HttpAction):
        return node.action.method in KEYED_METHODS
    return node.action.is_task and not isinstance(node.action, NotifyAction)
