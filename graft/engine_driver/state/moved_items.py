"""Track the items of a map that a retry or an upgrade has reordered or replaced.

The engine remembers the effects of earlier generations by position. At another position a `once` item would look new,
and another item at the same position would hide an effect from its undo.
"""

from __future__ import annotations

from collections.abc import Iterator

from graft.engine.records import NONE, Scope, Step
from graft.engine_driver.state.map_items import MapItems
from graft.engine_driver.state.values import Values
from graft.ids import StepKey
from graft.plan import Node


def find_moved_item(values: Values, key: StepKey, data: bytes) -> str | None:
    """Return the path of a `once` item that would run twice if the map step `key` starts with the items `data`."""
    displaced = _displaced_effects(values, key, data)
    return next((path for path, node, has_moved in displaced if has_moved and node.effect == "once"), None)


def find_replaced_item(values: Values, key: StepKey, data: bytes) -> str | None:
    """Return the path of an item that may need its undo, and whose position another item of `data` takes."""
    return next((path for path, node, _ in _displaced_effects(values, key, data) if node.undo is not None), None)


def _displaced_effects(values: Values, key: StepKey, data: bytes) -> Iterator[tuple[str, Node, bool]]:
    """Yield `(item path, node, whether the item moved)` for each effect of an item that is moved or replaced."""
    step = values.step(*key)
    if step is None or step.child == NONE:
        return
    old, new = values.items(step.run, step.child), MapItems(data)
    by_name = old.names is not None and new.names is not None
    before, after = old.identities(by_name=by_name), new.identities(by_name=by_name)
    present = set(after)
    for position, item in enumerate(before):
        is_displaced = after[position] != item if position < len(after) else item in present
        if is_displaced:
            for node in _nodes_with_effects(values, values.step(step.run, step.child, position)):
                yield values.paths.path(step.run, step.child, position), node, item in present


def item_digests(values: Values, step: Step) -> tuple[str, ...]:
    """Return the identity of the step's item in each enclosing map, outermost first."""
    maps = ((values.items(step.run, scope.no), i) for scope, i in _ancestry(values, step) if scope.kind == "map")
    return tuple(items.digest(i) if i < len(items) else "" for items, i in maps)


def find_counterpart(values: Values, step: Step, digests: tuple[str, ...]) -> Step | None:
    """Return the step of the same node that now has the items `digests`."""
    remaining, no, counterpart = iter(digests), 0, None
    for scope, ordinal in _ancestry(values, step):
        if no == NONE or values.scope(step.run, no).kind != scope.kind:
            return None
        position = values.items(step.run, no).positions.get(next(remaining, "")) if scope.kind == "map" else ordinal
        if position is None or (counterpart := values.step(step.run, no, position)) is None:
            return None
        no = counterpart.child
    return counterpart


def _ancestry(values: Values, step: Step) -> list[tuple[Scope, int]]:
    """Return the scopes and ordinals that lead from the root to `step`."""
    chain, no, ordinal = [], step.scope, step.ordinal
    while no != NONE:
        chain.append((scope := values.scope(step.run, no), ordinal))
        no, ordinal = scope.parent_scope, scope.parent_ordinal
    return chain[::-1]


def _nodes_with_effects(values: Values, step: Step | None) -> Iterator[Node]:
    if step is None:
        return
    if step.may_have_effect:
        yield values.paths.node(values.scope(step.run, step.scope), step.ordinal)
    for ordinal in () if step.child == NONE else range(values.scope(step.run, step.child).retained_bound):
        yield from _nodes_with_effects(values, values.step(step.run, step.child, ordinal))
