"""The latest runs of a flow, as a grid of runs by steps and as duration trends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from math import ceil
from typing import Final

from graft.api.inspection import OutlineQuery
from graft.api.protocol import RunReader
from graft.api.runs import RunSummary
from graft.errors import UnknownRun
from graft.plan.undo_blocks import undone_path
from graft.plan.validators import is_validator
from graft.statuses import BAD, FINAL
from graft.use_cases.explanations.health import latest_runs
from graft.use_cases.explanations.inspection.records import (
    FlowGrid,
    FlowTrends,
    GridCell,
    GridRow,
    RunDuration,
    build_from,
)
from graft.use_cases.explanations.inspection.tree import OutlineTree

MAX_ROWS: Final = 300


def _duration(run: RunSummary, now: int) -> RunDuration:
    return build_from(RunDuration, run, status=run.condition, took_ms=run.took_ms(now))


def _percentile(results: Iterable[RunDuration | GridCell | None], percent: int) -> int | None:
    """Return a nearest-rank percentile of the durations of the successful results."""
    durations = sorted(result.took_ms or 0 for result in results if result and result.status == "succeeded")
    return durations[ceil(percent * len(durations) / 100) - 1] if durations else None


async def read_trends(reader: RunReader, name: str, limit: int, now: int) -> FlowTrends:
    runs = tuple(_duration(run, now) for run in await latest_runs(reader, name, limit))
    outcomes = [run.status == "succeeded" for run in runs if run.status in ("succeeded", *BAD)]
    rate = sum(outcomes) / len(outcomes) if outcomes else None
    period_ms = 0
    if any(run.status not in FINAL for run in runs):
        queue = next((queue for queue in await reader.queues() if queue.flow == name), None)
        if queue is not None and queue.succeeded + queue.failed > len(outcomes):
            rate = queue.succeeded / (queue.succeeded + queue.failed)
            period_ms = queue.period_ms
    return FlowTrends(runs, _percentile(runs, 50), _percentile(runs, 95), rate, period_ms)


async def read_grid(reader: RunReader, name: str, limit: int, now: int) -> FlowGrid:
    runs, columns = list[RunDuration](), list[dict[str, GridCell]]()
    for run in await latest_runs(reader, name, limit):
        with suppress(UnknownRun):  # removed in the meantime
            tree = OutlineTree(await reader.inspect(OutlineQuery(run.run_id)))
            runs.append(_duration(tree.view, now))
            columns.append(dict(_cells(tree, now)))
    paths, rows = _row_order(columns), []
    for path in paths[:MAX_ROWS]:
        cells = tuple(column.get(path) for column in columns)
        rows.append(GridRow(path, path.rpartition("/")[2], path.count("/"), cells, _percentile(cells, 50)))
    return FlowGrid(tuple(runs), tuple(rows), len(rows) < len(paths))


def _cells(tree: OutlineTree, now: int) -> Iterator[tuple[str, GridCell]]:
    for step, _ in tree.walk():
        is_internal = is_validator(step.node) and step.status not in BAD
        if undone_path(step.path) is None and not is_internal:
            took = tree.view.step_ms(step, now)
            counts = tree.counts.get(step.path, {})
            yield step.path, GridCell(tree.view.condition_of(step), took, step.attempt, counts, step.parks_run)


def _row_order(columns: Sequence[Iterable[str]]) -> list[str]:
    """Order the steps as the newest run does. Those of older versions come last in their scope."""
    keys: dict[str, tuple[int, ...]] = {}
    for column in columns:
        for path in column:
            keys.setdefault(path, (*keys.get(path.rpartition("/")[0], ()), len(keys)))
    return sorted(keys, key=keys.__getitem__)
