"""Counting and paging the items of a map or the iterations of a loop."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import repeat

from graft.api.inspection import MAX_PAGE, ItemQuery
from graft.api.runs import work_ms
from graft.engine.errors import parse_step_reference
from graft.engine.records import NONE, UNDO, Scope, Step
from graft.service.queries.inspection.states import Pacer, RunState
from graft.service.queries.run_views import map_view
from graft.statuses import BAD, NEVER_STARTED


def _category(status: str) -> str:
    return "failed" if status in BAD else status


def _unstarted_status(scope: Scope) -> str:
    return "cancelled" if scope.status == "ended" else "pending"


def _planned(scope: Scope) -> int:
    """Return the number of items that exist even before they have a record. Loops and undos have none."""
    return scope.total if scope.kind == "map" and scope.of == NONE else 0


def item_step(state: RunState, scope: Scope, ordinal: int) -> Step | None:
    """Return the record of an item, or a placeholder if it has not started."""
    step = state.step(scope.run, scope.no, ordinal)
    if step is None and ordinal < _planned(scope):
        reason = NEVER_STARTED if scope.status == "ended" else ""
        return Step(scope.run, scope.no, ordinal, _unstarted_status(scope), reason)
    return step


async def count_items(state: RunState, scope: Scope, pacer: Pacer) -> dict[str, int]:
    """Count items by status. The scan starts at the end, and stops when only the scope's counted successes remain."""
    created = scope.total - scope.remaining + scope.open
    plain, known = scope.plain, dict(_named_failures(state, scope))
    counts, others = Counter(map(_category, known.values())), len(known)
    for ordinal, status in state.statuses(scope, reverse=True):
        if plain and others + plain == created:
            counts["succeeded"] = plain
            break
        if ordinal not in known:
            counts[_category(status)] += 1
            others += status != "succeeded"
        if pacer.is_due():
            await pacer.checkpoint()
    counts[_unstarted_status(scope)] += max(0, _planned(scope) - counts.total())
    return dict(sorted((+counts).items()))


def _named_failures(state: RunState, scope: Scope) -> Iterator[tuple[int, str]]:
    """Yield the ordinal and the status of the failed items that the scope's errors name, which saves a scan."""
    keys = (parse_step_reference(error.node) or state.resolve(error.node) for error in scope.errors)
    for no, ordinal in filter(None, keys):
        step = state.step(scope.run, no, ordinal) if no == scope.no and ordinal < UNDO else None
        if step is not None and step.status in BAD:
            yield ordinal, step.status


async def find_items(state: RunState, scope: Scope, query: ItemQuery, pacer: Pacer) -> tuple[list[int], int | None]:
    """Return the ordinals of a page of matching items, and that of the next match."""
    text, limit, ordinals = query.search.casefold(), min(query.limit, MAX_PAGE), list[int]()
    mapped = scope if scope.of == NONE else state.values.scope(scope.run, scope.of)
    names: Sequence[str] = ()
    if text and mapped.kind == "map":
        names = state.items(scope.run, mapped.no).names or map_view(state.values, state.run, mapped).names
    for ordinal, status in _all_statuses(state, scope, min(query.start, UNDO)):
        if query.status in ("", status, _category(status)) and (
            text in str(ordinal) or (ordinal < len(names) and text in names[ordinal].casefold())
        ):
            if len(ordinals) == limit:
                return ordinals, ordinal
            ordinals.append(ordinal)
        if pacer.is_due():
            await pacer.checkpoint()
    return ordinals, None


async def slowest_items(state: RunState, scope: Scope, limit: int, pacer: Pacer) -> list[int]:
    """Return the ordinals of the items with the longest durations, including those that are still running."""
    now, slowest = state.view.meta().clock, list[tuple[int, int]]()
    for step in state.steps(scope):
        if step.started_wall and step.ordinal != UNDO:
            took_ms = work_ms(step.started_wall, step.ended_wall or now, step.status, state.run.pauses)
            heapq.heappush(slowest, (took_ms, step.ordinal))
            if len(slowest) > min(limit, MAX_PAGE):
                heapq.heappop(slowest)
        if pacer.is_due():
            await pacer.checkpoint()
    return [ordinal for _, ordinal in slowest]


def _all_statuses(state: RunState, scope: Scope, start: int) -> Iterator[tuple[int, str]]:
    """Yield `RunState.statuses` with the gaps filled by the items that have not started."""
    planned, unstarted = _planned(scope), repeat(_unstarted_status(scope))
    for ordinal, status in state.statuses(scope, start):
        if start < ordinal:
            yield from zip(range(start, min(ordinal, planned)), unstarted, strict=False)
        yield ordinal, status
        start = ordinal + 1
    yield from zip(range(start, planned), unstarted, strict=False)
