"""The idempotency keys of map items without `each_key`, when a retry or an upgrade runs the map with another list.

An item's key contains its *label*, which at first is its position. The labels are stored with each later list:

==================================  ===============================================================================
an item that an earlier list had    keeps its label, wherever it is now.
a new string or number              gets a label that no item has had.
a new record                        takes the label of its position, unless an item of the new list has kept that.
==================================  ===============================================================================

Deriving keys from values would be no cure: an order whose timestamp has changed would get a new key, and be charged
again. Only `each_key` can tell a changed record from a new one, so the run gets a notice if it may have either.
"""

from __future__ import annotations

from collections import defaultdict, deque
from itertools import count
from typing import Final

from graft.engine.driver.state.map_items import MapItems
from graft.engine.driver.state.undo_inputs import nodes_with_effects
from graft.engine.driver.state.values import Values
from graft.engine.records import NONE, Scope
from graft.ids import KEYED_METHODS, StepKey
from graft.plan import Node, Plan
from graft.plan.actions import HttpAction, NotifyAction

_ADVICE: Final = 'Check the items\' effects. For new runs, set `each_key`, or `effect = "pure"` if they have none'
_CHANGED_RECORD: Final = (
    "the item at position {} may be a changed record or a new one. Without `each_key`, a service may have ignored it, "
    f"or handled it twice. {_ADVICE}"
)
_DISPLACED: Final = (
    "the item at position {} was replaced or moved when the map ran again. Its idempotency keys follow positions, so a "
    f"service may have ignored a new item, or handled a moved one twice. {_ADVICE}"
)


def label_items(values: Values, key: StepKey, data: bytes) -> tuple[bytes, str]:
    """Return the items `data` with their labels, for the map step `key` that starts again, and any notice."""
    new = MapItems(data)
    step = values.step(*key)
    if step is None or new.names is not None:
        return data, ""
    is_retained = step.child != NONE
    dropped = values.dropped_maps(step.run, values.paths.labelled_path(*key))
    if not (is_retained or dropped):
        return data, ""
    scope = values.scope(step.run, step.child) if is_retained else dropped[-1]
    old = values.items(step.run, scope.no)
    if old.names is not None:
        return data, ""

    plan = values.plan_of(values.scope(step.run, step.scope), step.ordinal).plan
    has_effects = _has_untracked_effect(plan, values.paths.node_at(*key)) or any(nodes_with_effects(values, step))
    displaced = next((_DISPLACED.format(index) for index, _ in old.displaced_by(new) if has_effects), "")
    if not values.is_strict(step.run):
        return data, displaced

    earlier = old.absent | {old.label(index): item for index, item in enumerate(old.identities(by_name=False))}
    # Undos are counted by the labels of their positions. Once a retained scope has had one, those must not move.
    is_positional = is_retained and _has_undone_steps(values, scope)
    kept = {} if is_positional else _find_kept_labels(earlier, new)
    labels = _assign_labels(old, new, earlier, kept, is_positional=is_positional)
    present = set(labels)
    absent = {label: item for label, item in earlier.items() if label not in present}
    labels += old.labels[len(new) :]  # A retained scope may still have to undo these positions.
    former = _former_labels(old, labels) if is_retained else {}
    if absent or former or any(label != str(index) for index, label in enumerate(labels)):
        data = new.with_labels(labels, absent, former)

    if is_positional:
        return data, displaced
    records = (index for index in range(len(new)) if index not in kept and _is_record(new, index))
    return data, next(map(_CHANGED_RECORD.format, records), "") if has_effects and len(kept) < len(earlier) else ""


def _find_kept_labels(earlier: dict[str, str], new: MapItems) -> dict[int, str]:
    """Return the labels of the items that earlier lists had, by position. Equal items take theirs in turn."""
    available = defaultdict[str, deque[str]](deque)
    for label in sorted(earlier, key=lambda label: (len(label), label)):
        available[earlier[label]].append(label)
    items = enumerate(new.identities(by_name=False))
    return {index: available[item].popleft() for index, item in items if available[item]}


def _assign_labels(
    old: MapItems, new: MapItems, earlier: dict[str, str], kept: dict[int, str], *, is_positional: bool
) -> list[str]:
    """Return the label of each position, by the table above."""
    taken = set(kept.values())
    labels = []
    for index in range(len(new)):
        label = kept.get(index)
        if label is None:
            label = old.label(index)
            if label in taken or (label in earlier and not (is_positional or _is_record(new, index))):
                candidates = (f"{index}.{number}" for number in count(2))
                label = next(candidate for candidate in candidates if candidate not in earlier)
            taken.add(label)
        labels.append(label)
    return labels


def _former_labels(old: MapItems, labels: list[str]) -> dict[int, list[str]]:
    """Return `MapItems.former` for a retained scope that gets new `labels`."""
    former = dict(old.former)
    for index, label in enumerate(labels[: max(len(old), len(old.labels))]):
        if label != old.label(index):
            former[index] = sorted({old.label(index), *former.get(index, ())} - {label})
    return former


def _is_record(items: MapItems, index: int) -> bool:
    """Return whether an item could change and stay the same work. A spilled one is not loaded to find out."""
    return not isinstance(items.item(index), (str, int, float, type(None)))


def _has_undone_steps(values: Values, scope: Scope) -> bool:
    """Return whether an undo has succeeded for a step in a scope, or below it."""
    if not values.plan(scope.run).blocks[0].undoable:
        return False
    for undo, has_succeeded in values.undo_events(values.run(scope.run)):
        number = values.paths.subject(*undo)[1] if has_succeeded else NONE
        while number not in (NONE, scope.no):
            number = values.scope(scope.run, number).parent_scope
        if number == scope.no:
            return True
    return False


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
