"""Async flows through the library, compared with DBOS on SQLite, with an app and with DAG flows.

    python -m tests.bench.bench_async [speed] [children] [app] [history] [memory] [--rounds 5] [--waiting 20000]

Steps are async functions that add one, and every result is checked. Both systems have default settings and sync to
disk. They take turns in each round, after one run of each flow, and the medians are reported.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Final

from graft.plan.calls import MAX_CALLS
from graft.storage import LOCK, read_lock_owner
from tests.bench.bench_deployed import CALLER, DBOS, GRAFT, memory_mib, run_batch
from tests.bench.members import descendants

MARK_EVERY: Final = 5000
IDLE_SECONDS: Final = 30
APP: Final = GRAFT | {"imports": "import graft\napp = graft.App('bench')", "flow": "app.flow"}
WORKLOAD: Final = """\
import asyncio
import time
{imports}

@{step}
async def increment(number: int) -> int:
    return number + 1

@{flow}
async def noop(number: int):
    for _ in range(5):
        number = await increment(number)
    return number

@{flow}
async def loop(number: int):
    for _ in range(1000):
        number = await increment(number)
    return number

@{flow}
async def child(number: int):
    return await increment(number)
"""
DBOS_ONLY: Final = """
@DBOS.workflow()
async def fan(number: int):
    return number + sum(await asyncio.gather(*(increment(0) for _ in range(1000))))

@DBOS.workflow()
async def parent(number: int):
    handles = [await DBOS.start_workflow_async(child, 0) for _ in range(1000)]
    return number + sum([await handle.get_result() for handle in handles])

@DBOS.workflow()
async def gathering_parent(number: int):
    return number + sum(await asyncio.gather(*(child(0) for _ in range(1000))))
"""
GRAFT_ONLY: Final = f"""
@{{flow}}
async def fan(number: int):
    results = []

    async def branch():
        results.append(await increment(0))

    async with graft.open_nursery() as nursery:
        for _ in range(1000):
            nursery.start_soon(branch)
    return number + sum(results)

@graft.flow
async def parent(number: int):
    handles = [await graft.astart(child, dict(number=0)) for _ in range(1000)]
    return number + sum([await handle.result() for handle in handles])

@graft.flow
async def gathering_parent(number: int):
    return number + sum(await asyncio.gather(*(graft.arun(child, dict(number=0)) for _ in range(1000))))

@graft.task
async def mark(number: int) -> int:
    with open("marks", "a") as file:
        print(time.monotonic(), file=file)
    return number + 1

@graft.flow
async def longest(number: int):
    for index in range({MAX_CALLS}):
        number = await (increment if index % {MARK_EVERY} and index < {MAX_CALLS - 1} else mark)(number)
    return number

@graft.flow
async def parked_async(number: int):
    await increment(number)
    return await graft.signal("go")

@graft.flow
async def parked_caller(number: int):
    await increment(number)
    awaited = await graft.astart(parked_async, dict(number=0), id="awaited")
    return await awaited.result()

@graft.flow
def parked_dag(number: int):
    incremented = increment(number)
    return graft.signal("go").after(incremented)
"""
SPEED: Final = {
    "A loop of 1,000 awaits": ("loop", 1, 1),
    "A nursery of 1,000 steps": ("fan", 1, 2),
    "200 concurrent runs of five steps": ("noop", 200, 2),
}
CHILDREN: Final = {
    "1,000 child runs, started and then awaited one by one": ("parent", 1, 1),
    "1,000 child runs, with `asyncio.gather`": ("gathering_parent", 1, 1),
}
"""The flow, the number of runs, and the target for the speed-up."""


@contextmanager
def open_caller(system: str) -> Iterator[tuple[subprocess.Popen[str], Path]]:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        syntax = {"dbos": DBOS, "app": APP}.get(system, GRAFT)
        source = WORKLOAD + (DBOS_ONLY if system == "dbos" else GRAFT_ONLY)
        Path(directory, "workload.py").write_text(source.format_map(syntax))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen([sys.executable, str(CALLER), system], cwd=directory, **pipes) as caller:
            yield caller, Path(directory)


def speed(options: argparse.Namespace) -> None:
    compare_with_dbos(SPEED, options)


def children(options: argparse.Namespace) -> None:
    compare_with_dbos(CHILDREN, options)


def compare_with_dbos(workloads: dict[str, tuple[str, int, int]], options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        callers = [
            stack.enter_context(open_caller(name))[0] for name in ("graft", "dbos")[: 1 + bool(find_spec("dbos"))]
        ]
        for title, (flow, count, target) in workloads.items():
            rounds = [[run_batch(caller, flow, count)[0] for caller in callers] for _ in range(options.rounds + 1)]
            own, *other = map(median, zip(*rounds[1:], strict=True))
            compared = "".join(f"; DBOS {dbos:.2f} s; speed-up {dbos / own:.2f} (target {target})" for dbos in other)
            print(f"{title}: {own:.2f} s{compared}")


def app(options: argparse.Namespace) -> None:
    with open_caller("app") as (in_app, directory):
        with open_caller("graft") as (in_library, _):
            for title, (flow, count, _) in SPEED.items():
                callers = (in_app, in_library)
                rounds = [[run_batch(caller, flow, count)[0] for caller in callers] for _ in range(options.rounds + 1)]
                own, library = map(median, zip(*rounds[1:], strict=True))
                print(f"{title}: app {own:.2f} s; library {library:.2f} s; ratio {library / own:.2f} (target 0.8)")
        time.sleep(IDLE_SECONDS / 3)  # the engine finishes its checkpoints
        pids = list(descendants(os.getpid()))
        assert read_lock_owner(directory / ".graft" / LOCK).pid in pids, "the daemon is not measured"
        before = cpu_seconds(pids)
        time.sleep(IDLE_SECONDS)
        share = (cpu_seconds(pids) - before) / IDLE_SECONDS
    print(f"An idle app, with its daemon and helpers ({len(pids)} processes): {share:.2%} of a core (target 1%)")


def cpu_seconds(pids: list[int]) -> float:
    """Return the user and system time that processes have used."""
    rows = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(row[11]) + int(row[12]) for row in rows) / os.sysconf("SC_CLK_TCK")


def history(options: argparse.Namespace) -> None:
    with open_caller("graft") as (caller, directory):
        run_batch(caller, "longest", 1)
        marks = map(float, (directory / "marks").read_text().split())
        costs = [f"{(end - start) * 1000 / MARK_EVERY:.2f}" for start, end in pairwise(marks)]
    print(f"A loop of {MAX_CALLS:,} awaits, in ms per step for each {MARK_EVERY:,}: {', '.join(costs)}")


def memory(options: argparse.Namespace) -> None:
    kib = {}
    for kind in ("dag", "async", "caller"):
        with open_caller("park") as (caller, _):
            run_batch(caller, f"parked_{kind}", 200)
            before = memory_mib()
            for _ in range(options.waiting // 200):
                run_batch(caller, f"parked_{kind}", 200)
            kib[kind] = (memory_mib() - before) * 1024 / options.waiting
    ratio = f"ratio {kib['async'] / kib['dag']:.2f} (target 2)"
    print(f"{options.waiting:,} waiting runs, in KiB each: {kib['async']:.1f}; DAG runs {kib['dag']:.1f}; {ratio}")
    print(
        f"Waiting for another run: {kib['caller']:.1f}; ratio to a signal {kib['caller'] / kib['async']:.2f} (target 2)"
    )


def main() -> None:
    parts = {part.__name__: part for part in (speed, children, app, history, memory)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(parts)} (default: all)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--waiting", type=int, default=20_000, help="the number of waiting runs")
    options = parser.parse_args()
    if unknown := set(options.parts) - parts.keys():
        parser.error(f"no part {', '.join(sorted(unknown))}; there are {', '.join(parts)}")
    for variable in [variable for variable in os.environ if variable.startswith("GRAFT_")]:
        del os.environ[variable]
    for name in options.parts or parts:
        parts[name](options)


if __name__ == "__main__":
    main()
