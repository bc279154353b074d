"""Python calls, log entries and syncs per operation. They repeat on a busy machine, where times do not.

    python -m tests.bench.bench_counts [--workloads enqueue,many,job,await,dag] [--samples 30] [--release COMMIT]

enqueue  one enqueue that no worker takes, on an empty server and then behind a backlog
many     one job of an `enqueue_many` of 100
job      one enqueue with an idle worker, until its outcome is recorded
await    one short run of an app's async flow, and each further await
dag      one short run of a deployed DAG, and each further step

A sample is a single operation, and lasts until every thread of every process is asleep. The clocks are slowed down
meanwhile, so that few samples include a timer, and the lowest count is reported. That leaves out periodic work, such
as checkpoints and the search index, and the gains of batching concurrent operations. The calls still depend a little on
which events share an iteration of an event loop.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

import trio

from tests.bench import async_systems, bench_tasks, call_counter
from tests.bench.bench_async import read_commits
from tests.bench.bench_tasks import open_queue, request
from tests.bench.call_counter import CLOCK
from tests.bench.deployed_caller import STEPS
from tests.bench.members import descendants
from tests.bench.rounds import add_selection, positive, prepare_process, print_header, print_row

PROCESSES: Final = ("Caller", "Member", "Workers")
COMMITS: Final = ("Log entries", "Syncs")
WARM_UP: Final = 3
SLOWDOWN: Final = 50
BATCH: Final = 100
BACKLOG: Final = 300  # enough for further runs to be shelved
POLL_SECONDS: Final = 0.002
FLOWS: Final = {"await": ("app", "Short run of an app", "Await"), "dag": ("dag", "Short run of a DAG", "DAG step")}
"""The system of `bench_async`, and the titles of a run and of a step."""

Counts = dict[str, float]
Row = tuple[str, Counts]


def read_calls() -> dict[int, int]:
    """Return the calls so far of each running process. The files are next to the copy of `call_counter`."""
    calls = {}
    for pid in descendants(os.getpid()):
        with suppress(FileNotFoundError):
            calls[pid] = int.from_bytes(Path(os.environ["PYTHONPATH"], str(pid)).read_bytes(), sys.byteorder)
    return calls


def is_asleep(pid: int) -> bool:
    """Return whether no thread of a process is running, or waiting for a processor or the disk."""
    try:
        states = [path.read_text().rpartition(")")[2].split()[0] for path in Path(f"/proc/{pid}/task").glob("*/stat")]
    except OSError:
        return False
    return set(states) <= {"S", "Z"}


def read_settled_calls() -> dict[int, int]:
    """Wait until all processes have finished their work, and return their calls so far."""
    while True:
        calls = read_calls()
        if all(map(is_asleep, calls)):
            time.sleep(POLL_SECONDS)
            if all(map(is_asleep, calls)) and read_calls() == calls:
                return calls
        time.sleep(POLL_SECONDS)


def set_slowdown(factor: float) -> None:
    """Make the clocks of all counted processes run that many times slower, without a jump."""
    with Path(os.environ["PYTHONPATH"], "clock").open("r+b") as file:
        changed_at, lag, rate = CLOCK.unpack(file.read())
        now = time.monotonic()
        os.pwrite(file.fileno(), CLOCK.pack(now, lag + rate * (now - changed_at), 1 - 1 / factor), 0)


def count_operation(operate: Callable[[], object], caller: int, address: str, samples: int) -> Counts:
    """Return the lowest count of each kind. Workers include their helpers, and the member's worker hosts."""
    for _ in range(WARM_UP):
        operate()
    member = next(pid for pid in read_settled_calls() if b"\0serve\0" in Path(f"/proc/{pid}/cmdline").read_bytes())
    roles = {caller: "Caller", member: "Member"}
    results = []
    set_slowdown(SLOWDOWN)
    try:
        commits_before = trio.run(read_commits, address)
        for _ in range(samples):
            calls_before = read_settled_calls()
            operate()
            counts = Counter[str]()
            for pid, calls in read_settled_calls().items():
                counts[roles.get(pid, "Workers")] += calls - calls_before.get(pid, 0)
            commits = trio.run(read_commits, address)
            for title, after, before in zip(COMMITS, commits, commits_before, strict=True):
                counts[title] = after - before
            commits_before = commits
            results.append(counts)
    finally:
        set_slowdown(1)
    return {title: min(counts[title] for counts in results) for title in (*PROCESSES, *COMMITS)}


def count_tasks(workload: str, release: str, samples: int) -> Iterator[Row]:
    system = bench_tasks.SYSTEMS["graft"]
    system = system._replace(release=release, open_server=partial(bench_tasks.open_graft, release=release))
    with open_queue(system) as queue:
        caller = queue.start_caller()
        firsts = count(0, BACKLOG)

        def enqueue(method: str = "enqueue", jobs: int = 1) -> None:
            first = next(firsts)
            request(caller, method, first, first + jobs)

        def run_job() -> None:
            effects = queue.count_effects()
            enqueue()
            queue.wait_until(lambda: queue.count_effects() > effects, worker)

        measure = partial(count_operation, caller=caller.pid, address=queue.address, samples=samples)
        if workload == "enqueue":
            yield "Enqueue", measure(enqueue)
            # Only the runs of an app that has had a worker are shelved.
            worker = queue.start_worker()
            queue.wait_until(lambda: request(caller, "idle"), worker)
            worker.terminate()
            worker.wait()
            enqueue(jobs=BACKLOG)
            yield "Enqueue behind a backlog", measure(enqueue)
        elif workload == "many":
            counts = measure(partial(enqueue, "enqueue_many", BATCH))
            yield "Job of `enqueue_many`", {title: total / BATCH for title, total in counts.items()}
        else:
            worker = queue.start_worker()
            yield "Job, with its enqueue", measure(run_job)


def count_flows(workload: str, release: str, samples: int) -> Iterator[Row]:
    """Subtract a run of one step from a longer one, which leaves the cost of the additional steps."""
    name, run, step = FLOWS[workload]
    system = async_systems.SYSTEMS[name]._replace(has_server=True, release=release)
    with async_systems.open_system(system, ("child", "noop")) as running:
        measure = partial(count_operation, caller=running.caller.pid, address=running.address, samples=samples)
        short = measure(partial(running.time_runs, "child"))
        long = measure(partial(running.time_runs, "noop"))
    yield run, short
    yield step, {title: (long[title] - short[title]) / (STEPS["noop"] - STEPS["child"]) for title in short}


def main() -> None:
    workloads = dict.fromkeys(["enqueue", "many", "job"], count_tasks) | dict.fromkeys(FLOWS, count_flows)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_selection(parser, "--workloads", workloads)
    parser.add_argument("--samples", type=positive, default=30, help="the number of operations of each kind")
    parser.add_argument("--release", default="", metavar="COMMIT", help="measure this commit instead of the checkout")
    options = parser.parse_args()
    prepare_process()
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy(call_counter.__file__, Path(directory, "sitecustomize.py"))
        os.environ["PYTHONPATH"] = directory
        os.environ["PYTHONHASHSEED"] = "0"
        # The process supervisor ignores PYTHONPATH, so it enforces the lease in real time.
        os.environ["GRAFT_ENGINE__LEASE"] = "10m"
        print_header("Per operation", *(f"{process}, calls" for process in PROCESSES), *COMMITS)
        for name in options.workloads:
            for title, counts in workloads[name](name, options.release, options.samples):
                calls = [f"{counts[process]:,.0f}" for process in PROCESSES]
                print_row(title, *calls, *(f"{counts[kind]:g}" for kind in COMMITS))


if __name__ == "__main__":
    main()
