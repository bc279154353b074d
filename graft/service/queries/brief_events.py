"""Condensed run history for progress displays, which do not need most events of a large map.

If an item succeeded on its first attempt, its `queued` and `running` events are dropped. Such successes are merged into
one event per log entry.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter

from graft.api.runs import WIDE_MAP, EventView, ItemsSucceeded
from graft.engine.driver.state.values import Values
from graft.engine.effects import Happened
from graft.engine.records import NONE, UNDO
from graft.errors import StoreCorrupt
from graft.service.queries.run_views import SEQUENCE_BITS, event_views


def brief_events(history: Sequence[Happened], later: Sequence[Happened], after: int, values: Values) -> list[EventView]:
    """Condense the events after the cursor `after`, oldest first. `later` is any history known to follow."""
    succeeded = {scope_no: set[int]() for scope_no in _wide_scopes(history, values)}
    for batch in later:
        for scope, ordinal, status, _, attempt in batch.events:
            if status == "succeeded" and attempt == 1 and scope in succeeded:
                succeeded[scope].add(ordinal)
    events = [event for batch in reversed(history) for event in _condense_entry(batch, succeeded, after, values)]
    return sorted(events, key=attrgetter("seq"))


def _condense_entry(batch: Happened, succeeded: dict[int, set[int]], after: int, values: Values) -> Iterator[EventView]:
    """Yield the condensed events of one entry, unordered, and add its successful items to `succeeded`."""
    first = batch.index << SEQUENCE_BITS
    seq, retained = first + len(batch.events), set[int]()
    merged: dict[int, tuple[int, list[int]]] = {}  # scope -> (cursor of the last success, items in reverse)
    for scope, ordinal, status, _, attempt in reversed(batch.events):
        seq -= 1
        if seq <= after:
            break
        items = succeeded.get(scope)
        if items is None or ordinal >= UNDO:
            retained.add(seq)
        elif status == "succeeded" and attempt == 1:
            items.add(ordinal)
            merged.setdefault(scope, (seq, []))[1].append(ordinal)
        elif ordinal not in items or status not in ("queued", "running"):
            retained.add(seq)
    if retained:
        yield from event_views(batch, values.paths, only=retained)
    for scope, (seq, ordinals) in merged.items():
        last, *others = values.paths.item_paths(batch.run, scope, ordinals)
        yield ItemsSucceeded(seq, batch.run_id, batch.wall, last, "succeeded", "", 1, tuple(others))


def _wide_scopes(history: Sequence[Happened], values: Values) -> list[int]:
    scopes = {(batch.run, scope) for batch in history for scope in {event[0] for event in batch.events}}
    return [scope for run, scope in scopes if _is_wide(values, run, scope)]


def _is_wide(values: Values, run: int, scope_no: int) -> bool:
    """Return whether a scope is a large map of items without nested steps."""
    try:
        scope = values.scope(run, scope_no)
    except StoreCorrupt:
        return False  # see `event_views`
    if scope.kind != "map" or scope.of != NONE or scope.total <= WIDE_MAP:
        return False
    node = values.graph(scope).nodes[scope.node]
    return node.action.is_task and node.repeat is None and not node.expands
