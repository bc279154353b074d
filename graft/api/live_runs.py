"""Selections of unfinished runs that do not fetch a whole backlog."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

from graft.api.run_query import RunQuery, comparison

if TYPE_CHECKING:
    from graft.api.protocol import RunReader
    from graft.api.runs import RunSummary

FEW_RUNS: Final = 100
IDS_PER_QUERY: Final = 200


async def find_live(reader: RunReader, where: Any = None, limit: int | None = None) -> list[RunSummary]:
    """Return the unfinished runs and hooks that match an expression tree, newest first."""
    async with aclosing(reader.find(RunQuery(hooks=True, where=where, live=True), limit)) as runs:
        return [run async for run in runs]


async def live_among(reader: RunReader, run_ids: Collection[str]) -> list[RunSummary]:
    """Return the unfinished runs that have these ids."""
    # One list is cheaper than several queries, unless most of it is unwanted.
    limit = FEW_RUNS + 2 * len(run_ids)
    runs = await find_live(reader, limit=limit)
    if len(runs) == limit:
        runs = []
        ids = list(run_ids)
        for start in range(0, len(ids), IDS_PER_QUERY):
            runs += await find_live(reader, has_id(ids[start : start + IDS_PER_QUERY]))
    return [run for run in runs if run.run_id in run_ids]


def has_id(run_ids: Iterable[str]) -> Any:
    """Return the expression that selects runs by id."""
    return comparison("id", "in", list(run_ids))


async def live_since(reader: RunReader, since: int) -> list[RunSummary]:
    """Return unfinished runs, newest first, that include all those created at or after a time (Unix ms)."""
    recent = []
    async with aclosing(reader.find(RunQuery(hooks=True, live=True))) as runs:
        async for run in runs:
            if run.started_at < since:
                break
            recent.append(run)
    return recent
