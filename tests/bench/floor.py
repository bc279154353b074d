"""Machine baselines, reported next to benchmark results to make them comparable."""

from __future__ import annotations

import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import trio

SYNCS = 200


def median_of(times: int, measure: Callable[[], float]) -> float:
    return statistics.median(measure() for _ in range(times))


def sync_times(directory: Path | None = None) -> list[float]:
    """Time 200 writes of 4 KiB to a preallocated file, each followed by fdatasync."""
    taken = []
    with tempfile.TemporaryFile(dir=directory) as file:
        os.pwrite(file.fileno(), bytes(SYNCS * 4096), 0)
        os.fsync(file.fileno())
        for index in range(SYNCS):
            started = time.perf_counter()
            os.pwrite(file.fileno(), b"x" * 4096, index * 4096)
            os.fdatasync(file.fileno())
            taken.append(time.perf_counter() - started)
    return taken


def sync_seconds(directory: Path | None = None) -> float:
    return statistics.median(sync_times(directory))


def trio_task_seconds(tasks: int = 5000) -> float:
    """Return the cost of spawning and finishing an empty Trio task."""

    async def nothing() -> None:
        pass

    async def main() -> float:
        started = time.perf_counter()
        async with trio.open_nursery() as nursery:
            for _ in range(tasks):
                nursery.start_soon(nothing)
        return (time.perf_counter() - started) / tasks

    return trio.run(main)


def row(what: str, value: str, floor: str = "", ratio: float | None = None, aim: str = "") -> None:
    """Print a result with its baseline, ratio and target."""
    comparison = f"  floor {floor}  ratio {ratio:.2f}" if ratio is not None else ""
    print(f"{what:<42} {value:>14}{comparison}" + (f"  (aim: {aim})" if aim else ""), flush=True)
