"""The cost of starting work, compared with the previous release and with other task queues, and its targets.

    python -m tests.bench.bench_starts [--workloads jobs,many,first,command,app,library,dag] [--rounds 3]

jobs     enqueueing and draining, as in `bench_tasks`
many     the same jobs through `enqueue_many`, compared with the loop of `jobs`
first    a new process's `import graft` with the definition of its app, and then its first enqueue
command  a whole `graft run` of one shell step
app      one short run, sequential awaits and concurrent runs of an app, as in `bench_async`
library  one short run and sequential awaits in a script
dag      one short run, sequential steps and a fan-out of DAGs in a script

Every round starts new processes, and every workload has an identical twin as the control. The last table has the
speed-ups. Where nothing has to be faster, the target is to be no slower than the twin's spread.
"""

from __future__ import annotations

import argparse
import subprocess
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from tests.bench import bench_async, bench_tasks
from tests.bench.async_systems import select_available
from tests.bench.bench_async import CHAIN, FAN_OUT, MANY_RUNS, SHORT_RUN
from tests.bench.bench_tasks import CPU, DRAIN, ENQUEUE, SYSTEMS, Sample, System, open_queue, request, take_turns
from tests.bench.rounds import (
    TWIN,
    Rounds,
    add_selection,
    format_speed_up,
    format_twin,
    positive,
    prepare_process,
    print_header,
    print_row,
    speed_up,
    twin_spread,
)
from tests.bench.trees import python_of
from tests.compatibility.releases import PREVIOUS

VERSIONS: Final = ("old", f"{TWIN}graft", "graft")
PEERS: Final = ("dbos", "celery", "procrastinate")
MANY: Final = "enqueue_many"
PROCESSES: Final = 3  # timed in each round of `first` and `command`

IMPORT: Final = "`import graft` and an app's definition, ms"
FIRST: Final = "First enqueue, ms"
BOTH: Final = "Import and first enqueue together, ms"
COMMAND: Final = "One-step `graft run`, ms"

FLOWS: Final = {
    "app": (SHORT_RUN, CHAIN, MANY_RUNS),
    "library": (SHORT_RUN, CHAIN),
    "dag": (SHORT_RUN, CHAIN, FAN_OUT),
}
TITLES: Final = {name: system.title for name, system in SYSTEMS.items()} | {MANY: "Graft, `enqueue_many`"}


class Comparison(NamedTuple):
    """A speed-up to report. Its `target` is None if there is none, and 1 if only the noise may make it slower."""

    title: str
    rounds: Rounds
    target: float | None = 1
    baseline: str = "old"
    name: str = "graft"
    control: str = "graft"  # the system that has a twin

    def print(self) -> None:
        if not {self.name, self.baseline} <= self.rounds.keys():
            print_row(self.title, "not measured", "")
            return
        target = self.target
        if target == 1 and self.baseline not in PEERS:
            target = 1 / (1 + twin_spread(self.rounds, self.control))
        ratio = speed_up(self.rounds, self.name, self.baseline)
        print_row(self.title, format_speed_up(ratio, target), format_twin(self.rounds, self.control))


def compare_jobs(options: argparse.Namespace) -> Iterator[Comparison]:
    """Measure `jobs` and `many` in the same rounds."""
    has_jobs = "jobs" in options.workloads
    peers = bench_tasks.select_installed(options.peers) if has_jobs else []
    names = [*VERSIONS, *peers] if has_jobs else VERSIONS[1:]
    samplers = {name: partial(bench_tasks.measure, SYSTEMS[name], options.jobs) for name in names}
    if "many" in options.workloads:
        samplers[MANY] = partial(bench_tasks.measure, SYSTEMS["graft"], options.jobs, MANY)
    costs = take_turns(samplers, options.rounds)
    bench_tasks.print_table(costs, TITLES)
    if has_jobs:
        yield Comparison(f"Enqueue, over {PREVIOUS}", costs[ENQUEUE])
        yield Comparison(f"Drain, over {PREVIOUS}", costs[DRAIN])
        yield Comparison(f"CPU per job, over {PREVIOUS}", costs[CPU])
    for peer in peers:
        yield Comparison(f"Enqueue, over {TITLES[peer]}", costs[ENQUEUE], 1 if peer == "dbos" else None, peer)
        yield Comparison(f"Drain, over {TITLES[peer]}", costs[DRAIN], None, peer)
    if "many" in options.workloads:
        yield Comparison("`enqueue_many`, over a loop", costs[ENQUEUE], 5, baseline="graft", name=MANY)


def measure_first(system: System) -> Sample:
    """Time new callers of a server that already knows their task."""
    imports = []
    enqueues = []
    with open_queue(system) as queue:
        for number in range(1 + PROCESSES):
            caller = queue.start_caller()
            imports.append(1000 * request(caller, "import"))
            enqueues.append(1000 * request(caller, "enqueue", number, number + 1))
            caller.communicate()
    totals = list(map(sum, zip(imports, enqueues, strict=True)))
    return {IMPORT: median(imports[1:]), FIRST: median(enqueues[1:]), BOTH: median(totals[1:])}


def compare_first(options: argparse.Namespace) -> Iterator[Comparison]:
    costs = take_turns({name: partial(measure_first, SYSTEMS[name]) for name in VERSIONS}, options.rounds)
    bench_tasks.print_table(costs, TITLES)
    # The first enqueue has no target, because it pays for the imports that the definition defers.
    yield Comparison(f"Import and definition, over {PREVIOUS}", costs[IMPORT], 3)
    yield Comparison(f"Both together, over {PREVIOUS}", costs[BOTH])


def measure_command(release: str) -> Sample:
    """Time whole commands, after one that creates the store."""
    command = [*python_of(release), "-m", "graft", "run", "flow.toml"]
    times = []
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "flow.toml").write_text('graft = 1\nnodes.step.run = "echo >> effects"\n')
        for _ in range(1 + PROCESSES):
            started_at = time.perf_counter()
            finished = subprocess.run(command, cwd=directory, capture_output=True, text=True)
            times.append(1000 * (time.perf_counter() - started_at))
            assert finished.returncode == 0, finished.stderr
        assert Path(directory, "effects").read_text() == "\n" * len(times)
    return {COMMAND: median(times[1:])}


def compare_command(options: argparse.Namespace) -> Iterator[Comparison]:
    costs = take_turns({name: partial(measure_command, SYSTEMS[name].release) for name in VERSIONS}, options.rounds)
    bench_tasks.print_table(costs, TITLES)
    yield Comparison(f"One-step `graft run`, over {PREVIOUS}", costs[COMMAND])


def compare_flows(name: str, options: argparse.Namespace) -> Iterator[Comparison]:
    old = f"old-{name}"
    names = select_available([old, name, TWIN + name])
    seconds = bench_async.time_workloads(FLOWS[name], names, options.rounds)
    bench_async.print_figures(seconds, names)
    for workload, rounds in seconds.items():
        yield Comparison(f"{workload.title} ({name}), over {PREVIOUS}", rounds, 1, old, name, control=name)


def main() -> None:
    parts = {"first": compare_first, "command": compare_command}
    parts |= {name: partial(compare_flows, name) for name in FLOWS}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_selection(parser, "--workloads", ["jobs", "many", *parts])
    add_selection(parser, "--peers", PEERS)
    parser.add_argument("--jobs", type=positive, default=1000, help="the number of jobs in a sample")
    parser.add_argument("--rounds", type=positive, default=3)
    options = parser.parse_args()
    prepare_process()
    comparisons: list[Comparison] = []
    if {"jobs", "many"} & set(options.workloads):
        comparisons += compare_jobs(options)
    for name, compare in parts.items():
        if name in options.workloads:
            comparisons += compare(options)
    print_header("Workload", "Speed-up", "Over its twin")
    for comparison in comparisons:
        comparison.print()


if __name__ == "__main__":
    main()
