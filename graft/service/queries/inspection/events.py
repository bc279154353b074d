"""Paging, filtering and sampling of a run's history."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache

from graft.api.inspection import MAX_PAGE, EventQuery, EventSlice
from graft.api.runs import END_CURSOR, EventView
from graft.engine.effects import Happened, HistoryEvent
from graft.engine.records import NONE, UNDO
from graft.errors import StoreCorrupt
from graft.service.queries.inspection.states import Pacer, RunState
from graft.service.queries.run_views import SEQUENCE_BITS, event_views, index_before


def last_seq(state: RunState) -> int:
    """Return the cursor of the run's latest event."""
    batch = next(state.view.history_before(state.run, END_CURSOR), None)
    return 0 if batch is None else (batch.index << SEQUENCE_BITS) + len(batch.events) - 1


async def find_events(state: RunState, query: EventQuery, pacer: Pacer) -> EventSlice:
    cursor = query.cursor
    low, high = (0, END_CURSOR if cursor is None else cursor) if query.reverse else (cursor or 0, END_CURSOR)
    is_selected, text = _step_filter(state, frozenset(query.paths)), query.search.casefold()
    limit, events = min(query.limit, MAX_PAGE), list[EventView]()
    for batch in _batches(state, query, low, high):
        selected = {
            seq
            for seq, event in enumerate(batch.events, batch.index << SEQUENCE_BITS)
            if low < seq < high and query.what in ("", event.kind) and is_selected(event)
        }
        if not text:
            selected = set(sorted(selected, reverse=query.reverse)[: limit + 1])
        views = event_views(batch, state.values.paths, only=selected) if selected else ()
        matches = [view for view in views if text in view.path.casefold() or text in view.reason.casefold()]
        events += matches[::-1] if query.reverse else matches
        if len(events) > limit:
            break
        if pacer.is_due(len(batch.events)):
            await pacer.checkpoint()
    return EventSlice(tuple(events[:limit]), len(events) > limit)


def _batches(state: RunState, query: EventQuery, low: int, high: int) -> Iterator[Happened]:
    if query.reverse:
        return state.view.history_before(state.run, (high >> SEQUENCE_BITS) + 1)
    return state.view.history(state.run, index_before(low))


def _step_filter(state: RunState, paths: frozenset[str]) -> Callable[[HistoryEvent], bool]:
    """Return a test for the events of some steps, or of all. Keys would not do, because a retry replaces scopes."""
    path_of, run = state.values.paths.path, state.run.no
    parents = {path.rpartition("[" if path.endswith("]") else "/")[0] for path in paths}

    @cache
    def may_match(scope: int) -> bool:
        try:
            return path_of(run, scope, NONE) in parents or not paths
        except StoreCorrupt:
            return False  # see `event_views`

    return lambda event: (
        may_match(event.scope)
        and event.ordinal != UNDO
        and (not paths or path_of(run, event.scope, event.ordinal) in paths)
    )


async def sample_events(state: RunState, limit: int, pacer: Pacer) -> EventSlice:
    """Select every n-th event in one pass, doubling n whenever the sample is too large."""
    limit, paths = max(2, min(limit, MAX_PAGE)), state.values.paths
    is_listed = _step_filter(state, frozenset())
    sample, total, stride = list[EventView](), 0, 1
    last: Iterator[EventView] = iter(())
    for batch in state.view.history(state.run):
        cursors = [seq for seq, event in enumerate(batch.events, batch.index << SEQUENCE_BITS) if is_listed(event)]
        if selected := cursors[-total % stride :: stride]:
            sample += event_views(batch, paths, only=set(selected))
        if cursors:
            total, last = total + len(cursors), event_views(batch, paths, only=cursors[-1:])
        while len(sample) >= limit:
            sample, stride = sample[::2], 2 * stride
        if pacer.is_due(len(batch.events)):
            await pacer.checkpoint()
    return EventSlice(tuple(dict.fromkeys([*sample, *last])), total=total)
