"""CPU cost per step for a fan-out, a chain and many small runs, optionally compared with another version.

Measured first in the engine, then through `graft run` excluding startup.

    python -m tests.bench.bench_steps [--beside DIRECTORY]

DIRECTORY is another checkout, such as from `git worktree add --detach DIRECTORY COMMIT`. Each result is the median of
five processes, interleaved with those of the other version. Wall time would be too noisy on a busy machine.

The cost of a step has no single hot spot: on 0.1.0, compiling the ten hottest modules with Cython gave no speed-up.
"""

from __future__ import annotations

import argparse
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median
from typing import Any

import trio

from graft.api.starts import Start
from graft.member.embedded.engine import Embedded, open_embedded
from graft.plan import Plan
from graft.platform.system import tune_memory
from tests.bench.bench_engine import FAN, MODULE, chain

ROOT = Path(__file__).resolve().parents[2]
REPEATS, ROUNDS = 5, 5
FAN_LENGTH, CHAIN_LENGTH = 3000, 500  # for `graft run`
NAMES = (
    "fan-out of 1000",
    "chain of 100",
    "200 runs of 5 steps",
    f"graft run, fan-out of {FAN_LENGTH}",
    f"graft run, chain of {CHAIN_LENGTH}",
)


async def once(graft: Any, what: Plan, base: Path) -> None:
    await graft.wait_end(await graft.start_run(Start(what, {}, base=base)))


async def many(graft: Embedded, what: Plan, base: Path) -> None:
    async with trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(once, graft, what, base)


Work = Callable[[Embedded, Plan, Path], Awaitable[None]]


async def typical(work: Work, graft: Embedded, what: Plan, base: Path) -> float:
    """Return the median CPU seconds, after one warm-up."""
    taken = []
    for _ in range(REPEATS + 1):
        before = time.process_time()
        await work(graft, what, base)
        taken.append(time.process_time() - before)
    return median(taken[1:])


async def measure() -> None:
    """Print the microseconds per step for the in-engine workloads."""
    with tempfile.TemporaryDirectory() as directory:
        base = Path(directory)
        (base / "benchsteps.py").write_text(MODULE)
        sys.path.insert(0, directory)
        tune_memory()
        async with open_embedded(base / "data") as graft:
            fan = await typical(once, graft, FAN, base) / 1000
            link = await typical(once, graft, chain(100), base) / 100
            small = await typical(many, graft, chain(5), base) / 1000
    print(*(seconds * 1e6 for seconds in (fan, link, small)))


def fan_flow(width: int) -> str:
    return f"""[nodes.each]\nfor_each = "${{ range({width}) }}"\npython = "benchsteps:nothing"\n"""


def chain_flow(length: int) -> str:
    nodes = ("" if index == 0 else f'needs = ["n{index - 1}"]\n' for index in range(length))
    return "".join(f'[nodes.n{index}]\n{needs}python = "benchsteps:nothing"\n' for index, needs in enumerate(nodes))


def command_seconds(nodes: str) -> float:
    """Return the CPU seconds of `graft run`, including its children."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "benchsteps.py").write_text(MODULE)
        Path(directory, "flow.toml").write_text(f'graft = 1\nname = "bench"\n{nodes}')
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        command = [sys.executable, "-m", "graft", "run", "flow.toml"]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure_commands() -> None:
    """Print the microseconds per step for the `graft run` workloads."""
    command_seconds(fan_flow(1))  # warm the bytecode cache
    for flow, steps in ((fan_flow, FAN_LENGTH), (chain_flow, CHAIN_LENGTH)):
        print((command_seconds(flow(steps)) - command_seconds(flow(1))) / (steps - 1) * 1e6)


def run_round(tree: Path) -> list[float]:
    """Run one round with the version in `tree` and return its results."""
    environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{tree / 'dsl'}"}
    command = [sys.executable, "-m", "tests.bench.bench_steps", "--once"]  # its own copy, since internal modules move
    done = subprocess.run(command, env=environment, cwd=tree, check=True, capture_output=True, text=True)
    return [float(word) for word in done.stdout.split()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", type=Path)
    parser.add_argument("--once", action="store_true", help="measure in this process")
    options = parser.parse_args()
    if options.once:
        trio.run(measure)
        measure_commands()
        return
    trees = [ROOT] if options.beside is None else [options.beside.resolve(), ROOT]
    rounds = [[run_round(tree) for tree in trees] for _ in range(ROUNDS)]
    for at, name in enumerate(NAMES):
        figures = [median(round_result[tree][at] for round_result in rounds) for tree in range(len(trees))]
        ratio = f"   {figures[-1] / figures[0]:.2f} of the other" if len(figures) > 1 else ""
        print(f"{name:28}" + "".join(f"{figure:8.0f} us" for figure in figures) + ratio, flush=True)


if __name__ == "__main__":
    main()
