"""Parallel seed sweeps and bug searches for the Raft simulator.

Results are collected in seed order, so the output is deterministic. A large sweep also fails if an expected fault never
occurred.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from attrs import Factory, define

from tests.simulators.raft.bugbank import BY_NAME, hunt
from tests.simulators.raft.buggify import POINTS
from tests.simulators.raft.chaos import FUSES, INJECTORS
from tests.simulators.raft.faults import SimulationPlan, draw
from tests.simulators.raft.phases import run
from tests.simulators.sweeps import map_blocks, open_pool

MIN_SEEDS_FOR_COVERAGE = 1_000  # to cover every fault kind
MIN_SEEDS_FOR_RARE = 20_000

REQUIRED: frozenset[str] = frozenset(
    set(INJECTORS)
    | {"net.cut", "net.drop", "net.duplicate", "net.overflow", "net.replayed", "membership.done", "transfer.done"}
    | {"disk.unsynced_lost", "disk.torn", "disk.snapshot_failed", "disk.scrub_found", "disk.corrupt_read"}
    | {"disk.misdirected_stale", "stopped.rolled_back", "stopped.version", "version.done", "version.unsupported"}
    | {f"crash_before.{name}" for name in FUSES}
    | {f"buggify.{point}" for point in POINTS}
    | {"client.timeout", "client.elsewhere", "client.lost_reply", "client.duplicate", "client.echo"}
    | {"snapshot.installed"}
    | {"reached.truncation", "reached.truncation_unsynced", "reached.lease_read"}
    | {"reached.hold_full", "reached.hold_silent", "reached.drill"}
)
"""The counters that a sweep of `MIN_SEEDS_FOR_COVERAGE` seeds must hit."""

RARE: frozenset[str] = frozenset({"stopped.version", "disk.misdirected_stale"})
"""The counters that are too rare to require below `MIN_SEEDS_FOR_RARE` seeds."""


@define
class Summary:
    """Sweep statistics. `failures` holds (seed, invariant, message), and `seconds` is total CPU time."""

    seeds: int = 0
    events: int = 0
    seconds: float = 0.0
    failures: list[tuple[int, str, str]] = Factory(list)
    fired: Counter[str] = Factory(Counter)

    def add(self, other: Summary) -> None:
        self.seeds += other.seeds
        self.events += other.events
        self.seconds += other.seconds
        self.failures += other.failures
        self.fired += other.fired

    def missing(self) -> list[str]:
        """Return the required counters that were not hit, if the sweep was large enough."""
        if self.seeds < MIN_SEEDS_FOR_COVERAGE:
            return []
        return sorted(REQUIRED - set(self.fired) - (RARE if self.seeds < MIN_SEEDS_FOR_RARE else set()))


def run_seeds(seeds: Sequence[int], draw: Callable[[int], SimulationPlan] = draw) -> Summary:
    """Run each seed's plan, in this process."""
    summary = Summary()
    start = time.process_time()
    for seed in seeds:
        result = run(draw(seed))
        summary.seeds += 1
        summary.events += result.events
        summary.fired.update(result.fired)
        if not result.ok:
            summary.failures.append((seed, result.rule, result.text))
    summary.seconds = time.process_time() - start
    return summary


def sweep(
    seeds: Iterable[int],
    jobs: int,
    on_progress: Callable[[Summary], None] = lambda summary: None,
    draw: Callable[[int], SimulationPlan] = draw,
) -> Summary:
    """Run seeds in `jobs` processes, reporting the running total after each block."""
    total = Summary()
    for summary in map_blocks(partial(run_seeds, draw=draw), seeds, jobs):
        total.add(summary)
        on_progress(total)
    return total


@define
class BugSearch:
    """The search for a planted bug in one seed range. `seeds` is the number needed, or 0 if it was not found."""

    bug: str
    first: int
    seeds: int
    rule: str
    events: int
    seconds: float


def search_range(task: tuple[str, int, int]) -> BugSearch:
    name, first, limit = task
    start = time.process_time()
    result = hunt(BY_NAME[name], first, limit)
    seconds = time.process_time() - start
    if result is None:
        return BugSearch(name, first, 0, "", 0, seconds)
    return BugSearch(name, first, result.plan.seed - first + 1, result.rule, result.events, seconds)


def search_all(
    names: Sequence[str],
    ranges: int,
    limit: int,
    jobs: int,
    on_progress: Callable[[BugSearch], None] = lambda hunt: None,
) -> list[BugSearch]:
    """Search for each bug in `ranges` disjoint ranges of `limit` seeds, starting at 1,000,000."""
    tasks = [(name, 1_000_000 + number * limit, limit) for name in names for number in range(ranges)]
    results = []
    with open_pool(jobs) as pool:
        for result in pool.map(search_range, tasks):
            results.append(result)
            on_progress(result)
    return results
