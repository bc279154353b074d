"""The capacity report of `graft sim --workload`."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from attrs import asdict

from graft.cli.render.terminal import supports_unicode, width
from graft.formatting import cost, duration
from graft.sim.capacity import CapacityResult, Load
from graft.sim.flow.cluster import ClusterSetup

COLUMNS: Final = 60  # plot width
BARS: Final = (" ▁▂▃▄▅▆▇█", " .:-=+*#@")
PERCENTILES: Final = (50, 90, 99, 100)


def percentile(values: Sequence[int], percent: int) -> int:
    """Return the nearest-rank percentile, or 0 if there are no values."""
    return sorted(values)[max(0, -(-len(values) * percent // 100) - 1)] if values else 0


def _utilization(result: CapacityResult, setup: ClusterSetup) -> Iterator[tuple[str, int, float]]:
    """Yield (kind, total slots, mean utilization)."""
    slots = dict(setup.slots)
    for kind, busy in sorted(result.busy.items()):
        total = min(slots.get(kind, slots["*"]), slots["*"]) * len(setup.members)
        yield kind, total, busy / max(1, result.makespan) / total


def capacity_lines(
    result: CapacityResult, setup: ClusterSetup, recorded: Sequence[int], makespan: int
) -> Iterator[str]:
    count, attempts = len(setup.members), len(result.waits)
    yield (
        f"{len(recorded)} run{'s' * (len(recorded) != 1)} with {attempts} attempt{'s' * (attempts != 1)}"
        f" on {count} member{'s' * (count != 1)}: {duration(result.makespan)}; recorded: {duration(makespan)}"
    )
    yield ""
    yield f"{'':20}" + "".join(f"{name:>10}" for name in ("median", "90 %", "99 %", "longest"))
    rows = {"queue time": result.waits, "run duration": result.took, "… as recorded": recorded}
    for name, values in rows.items():
        cells = [duration(percentile(values, percent)) if values else "-" for percent in PERCENTILES]
        yield f"{name:20}" + "".join(f"{entry:>10}" for entry in cells)
    yield ""
    for kind, total, part in _utilization(result, setup):
        yield f"{kind:20}{part:>10.0%} of {total} slots"
    yield ""
    yield from _cost_lines(result)
    columns = min(COLUMNS, max(10, width(sys.stdout) - 30))
    shown: dict[str, Callable[[Load], int]] = {
        "running steps": lambda load: load.running,
        "queued steps": lambda load: load.waiting,
    }
    for name, read in shown.items():
        yield f"{name:20}{_plot([(entry.at_ms, read(entry)) for entry in result.load], result.makespan, columns)}"
    if result.refused:
        yield f"{result.refused} of the runs were rejected by their flow's `concurrency` limit"
    if result.unfinished:
        yield f"{result.unfinished} of the runs never finished: a resource or member that they need is never available"


def _cost_lines(result: CapacityResult) -> Iterator[str]:
    costs = result.cost
    rows = (
        ("cost of members", costs.members, " including idle time"),
        ("cost of jobs", costs.jobs, ""),
        ("charged to runs", costs.runs, ""),
        ("recorded cost", costs.recorded, "" if costs.members else " (price the simulated members with --hourly-cost)"),
    )
    if lines := [f"{name:20}{cost(amount):>10}{remark}" for name, amount, remark in rows if amount]:
        yield from (*lines, "")


def _plot(load: Sequence[tuple[int, int]], makespan: int, columns: int) -> str:
    """Render a sparkline of the peak load in each time bucket."""
    peaks, now, rest = [0] * columns, 0, list(reversed(load))
    for column in range(columns):
        peaks[column] = now
        while rest and rest[-1][0] * columns <= makespan * (column + 1):
            now = rest.pop()[1]
            peaks[column] = max(peaks[column], now)
    top, bars = max([1, *peaks]), BARS[not supports_unicode(sys.stdout)]
    return "".join(bars[-(-peak * (len(bars) - 1) // top)] for peak in peaks) + f"  up to {max(peaks)}"


def capacity_record(
    result: CapacityResult, setup: ClusterSetup, recorded: Sequence[int], makespan: int
) -> Mapping[str, Any]:
    def spread(values: Sequence[int]) -> dict[str, int]:
        return {f"p{percent}": percentile(values, percent) for percent in PERCENTILES}

    return {
        "runs": len(recorded),
        "members": len(setup.members),
        "attempts": len(result.waits),
        "makespan_ms": result.makespan,
        "recorded_makespan_ms": makespan,
        "waited_ms": spread(result.waits),
        "took_ms": spread(result.took),
        "recorded_took_ms": spread(recorded),
        "slots": {kind: {"there": total, "used": round(part, 4)} for kind, total, part in _utilization(result, setup)},
        "refused": result.refused,
        "unfinished": result.unfinished,
        "cost": asdict(result.cost),
    }
