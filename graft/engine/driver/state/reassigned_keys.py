"""The idempotency keys of map items without `each_key`, when a retry or an upgrade runs the map with another list.

An item's key contains its *label*, which at first is its position. The labels are stored with each later list:

====================================  =============================================================================
an item that an earlier list had      keeps its label, wherever it is now.
a record with the `id` of a lost one  takes that one's label. An item is *lost* if the new list has no equal one.
a new string or number                gets a label that no item has had.
any other record                      takes the label of its position, unless an item of the new list has kept that.
====================================  =============================================================================

In the last row, a record is *doubtful* if it would take the label of an item that has started. As a changed record it
needs that key, or it would be charged again. As a new one it needs another, or a service would ignore it. So the run
pauses until the user has chosen (`graft.engine.operations.item_keys`).
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from itertools import count
from typing import Any, Final, NamedTuple

import msgspec

from graft.engine.driver.state.map_items import MapItems
from graft.engine.driver.state.undo_inputs import nodes_with_effects
from graft.engine.driver.state.values import Values
from graft.engine.records import NONE, Scope
from graft.engine.replay_rules import ITEM_KEY_RULES
from graft.errors import ExpressionError
from graft.formatting import join_names
from graft.ids import KEYED_METHODS, StepKey
from graft.plan import Node, Plan
from graft.plan.actions import HttpAction, NotifyAction
from graft.plan.calls import KEY_CHOICES, NEW_KEYS
from graft.plan.tags import view
from graft.statuses import NEEDS_ITEM_KEYS

_ADVICE: Final = 'Check the items\' effects. For new runs, set `each_key`, or `effect = "pure"` if they have none'
_CHANGED_RECORD: Final = (
    "the item at position {} may be a changed record or a new one. Without `each_key`, a service may have ignored it, "
    f"or handled it twice. {_ADVICE}"
)
_DISPLACED: Final = (
    "the item at position {} was replaced or moved when the map ran again. Its idempotency keys follow positions, so a "
    f"service may have ignored a new item, or handled a moved one twice. {_ADVICE}"
)


class Labelled(NamedTuple):
    """The stored form of a map's items. If there is a `question`, the map must not start."""

    data: bytes
    notice: str = ""
    question: str = ""


def label_items(values: Values, key: StepKey, data: bytes, load: Callable[[Any], Any]) -> Labelled:
    """Label the items `data` of the map step `key`, which starts again. `load` reads spilled values."""
    new = MapItems(data)
    step = values.step(*key)
    if step is None or new.names is not None:
        return Labelled(data)
    is_retained = step.child != NONE
    dropped = values.dropped_maps(step.run, values.paths.labelled_path(*key))
    if not (is_retained or dropped):
        return Labelled(data)
    scope = values.scope(step.run, step.child) if is_retained else dropped[-1]
    old = values.items(step.run, scope.no)
    if old.names is not None:
        return Labelled(data)

    plan = values.plan_of(values.scope(step.run, step.scope), step.ordinal).plan
    has_effects = _has_untracked_effect(plan, values.paths.node_at(*key)) or any(nodes_with_effects(values, step))
    displaced = next((_DISPLACED.format(index) for index, _ in old.displaced_by(new) if has_effects), "")
    if not values.is_strict(step.run):
        return Labelled(data, displaced)

    earlier = old.absent | {old.label(index): item for index, item in enumerate(old.identities(by_name=False))}
    # Undos are counted by the labels of their positions. Once a retained scope has had one, those must not move.
    is_positional = is_retained and _has_undone_steps(values, scope)
    kept = {} if is_positional else _find_kept_labels(earlier, dict(enumerate(new.identities(by_name=False))))
    records = [index for index in range(len(new)) if index not in kept and _is_record(new, index)]
    unclear = records if has_effects and len(kept) < len(earlier) else []
    renewed = set[int]()
    if unclear and not is_positional and values.rules >= ITEM_KEY_RULES:
        by_id, certain = _match_by_id(old, new, unclear, kept, load)
        kept |= by_id
        # Only the first list of a map shows which of its items have never started.
        unstarted = range(scope.created, len(old)) if len(dropped) == 1 and not is_retained else ()
        started = earlier.keys() - set(kept.values()) - set(map(old.label, unstarted))
        doubtful = {index for index in unclear if index not in kept and old.label(index) in started}
        if doubtful and step.item_keys not in KEY_CHOICES:
            return Labelled(data, question=_describe_doubt(values.paths.path(*key), doubtful))
        if step.item_keys == NEW_KEYS:
            renewed = doubtful
        unclear = [index for index in unclear if index not in certain and index not in doubtful]
        unclear = [index for index in unclear if index in kept or len(kept) < len(earlier)]

    inheriting = range(len(new)) if is_positional else set(records) - renewed
    labels = _assign_labels(old, len(new), earlier, kept, inheriting)
    present = set(labels)
    absent = {label: item for label, item in earlier.items() if label not in present}
    labels += old.labels[len(new) :]  # A retained scope may still have to undo these positions.
    former = _former_labels(old, labels) if is_retained else {}
    if absent or former or any(label != str(index) for index, label in enumerate(labels)):
        data = new.with_labels(labels, absent, former)

    return Labelled(data, displaced if is_positional else next(map(_CHANGED_RECORD.format, unclear), ""))


def _describe_doubt(path: str, positions: set[int]) -> str:
    items = join_names([f"{path}[{index}]" for index in sorted(positions)])
    return f"{NEEDS_ITEM_KEYS}without `each_key`, {items} may be changed or new, and would get a key that has been used"


def _find_kept_labels(earlier: Mapping[str, str], items: Mapping[int, str]) -> dict[int, str]:
    """Return the labels of the `items` that equal `earlier` ones, by position. Equal items take theirs in turn."""
    available = defaultdict[str, deque[str]](deque)
    for label in sorted(earlier, key=lambda label: (len(label), label)):
        available[earlier[label]].append(label)
    return {index: available[item].popleft() for index, item in items.items() if available[item]}


def _match_by_id(
    old: MapItems, new: MapItems, positions: list[int], kept: dict[int, str], load: Callable[[Any], Any]
) -> tuple[dict[int, str], set[int]]:
    """Return the labels of the records at `positions` that have the `id` of a lost one, and the unambiguous ones."""
    taken = set(kept.values())
    lost = _read_ids(old, [index for index in range(len(old)) if old.label(index) not in taken], load)
    ids = _read_ids(new, positions, load)
    labels = _find_kept_labels({old.label(index): id for index, id in lost.items()}, ids)
    counts = Counter((*lost.values(), *ids.values()))
    return labels, {index for index in labels if counts[ids[index]] == 2}


def _read_ids(items: MapItems, positions: list[int], load: Callable[[Any], Any]) -> dict[int, str]:
    """Return the `id` fields of the items at `positions` that have one, as JSON."""
    ids = {}
    with suppress(ExpressionError):  # The list is too large to load, so the user has to choose.
        loaded = load([items.item(index) for index in positions])
        for index, record in zip(positions, map(view, loaded), strict=True):
            if isinstance(record, dict) and record.get("id") is not None:
                ids[index] = msgspec.json.encode(record["id"]).decode()
    return ids


def _assign_labels(
    old: MapItems, total: int, earlier: dict[str, str], kept: dict[int, str], inheriting: Collection[int]
) -> list[str]:
    """Return the label of each position. Only the `inheriting` ones may take that of another item."""
    taken = set(kept.values())
    labels = []
    for index in range(total):
        label = kept.get(index)
        if label is None:
            label = old.label(index)
            if label in taken or (label in earlier and index not in inheriting):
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
