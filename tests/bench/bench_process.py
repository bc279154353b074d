"""Whole processes: what `graft --help`, a small run, and a look at one run or item among very many take of the
processor and of memory; how fast a large store opens."""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio

from graft.engine_driver.embedded import open_embedded
from tests.bench.bench_engine import MODULE
from tests.bench.bench_finding import fill, two_runs
from tests.bench.bench_map import TRIO
from tests.bench.bench_steps import fan_flow
from tests.bench.floor import row

HELLO = Path("examples/hello/flow.toml").absolute()
FINISHED, ITEMS, REPEATS = 100_000, 100_000, 7
HEAD = """import os, sys; os.execvp("sh", ["sh", "-c", '"$@" | head', "sh", *sys.argv[1:]])"""


def process(*arguments: str, cwd: str) -> tuple[float, float]:
    """Processor seconds of a Python and what it started, and its peak memory in MiB."""
    child = subprocess.Popen(
        [sys.executable, *arguments], cwd=cwd, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    assert child.returncode == 0, f"{arguments} exited with {child.returncode}"
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def measure(what: str, aim: str, beside: tuple[str, ...], *words: str) -> None:
    """The least of each, by turns: other work on the machine hardly changes that."""
    with tempfile.TemporaryDirectory() as cwd:
        process("-m", "graft", *words, cwd=cwd)
        taken = [(process("-m", "graft", *words, cwd=cwd), process(*beside, cwd=cwd)) for _ in range(REPEATS)]
    (seconds, _), (floor, _) = (min(each) for each in zip(*taken, strict=True))
    memory = statistics.median(peak for (_, peak), _ in taken)
    own = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024  # what a child begins with, so less is not seen
    peak = f" {memory:.0f} MiB" if memory > own else ""
    row(what, f"{seconds:.3f} s{peak}", f"{floor:.3f} s", seconds / floor, aim)


def look(few: Path, many: Path) -> None:
    """At a run among very many, beside the same among few."""
    for words in (("show", "shop-57"), ("explain", "shop-57", "pay"), ("events", "shop-57"), ("runs",)):
        beside = ("-m", "graft", *words, "--data", str(few))
        measure(f"graft {' '.join(words)}, among {FINISHED} runs", "1.2 times", beside, *words, "--data", str(many))


def look_into_map(directory: Path) -> None:
    """Run a very wide map, and look at it, beside the same for one of 100 items."""
    (directory / "benchsteps.py").write_text(MODULE)
    for width in (100, ITEMS):
        (directory / "flow.toml").write_text(f'graft = 1\nname = "bench"\n{fan_flow(width)}')
        seconds, peak = process("-m", "graft", "run", "flow.toml", "--data", str(width), cwd=str(directory))
    row(f"graft run, a map of {ITEMS}", f"{seconds:.1f} s {peak:.0f} MiB", aim="250 MiB")
    few, many = str(directory / "100"), str(directory / str(ITEMS))
    for words in (("show", "last"), ("explain", "last", "each[57]")):
        beside = ("-m", "graft", *words, "--data", few)
        measure(f"graft {' '.join(words)}, in that map", "1.2 times", beside, *words, "--data", many)
    head = ("-c", HEAD, sys.executable, "-m", "graft", "events", "last", "--data")
    taken = [[process(*head, data, cwd=".")[0] for data in (many, few)] for _ in range(REPEATS)]
    seconds, floor = map(min, zip(*taken, strict=True))
    row("graft events | head, in that map", f"{seconds:.3f} s", f"{floor:.3f} s", seconds / floor, "1.2 times")


async def open_once(path: Path) -> float:
    began = time.perf_counter()
    async with open_embedded(path):
        return time.perf_counter() - began


def main() -> None:
    measure("graft --help", "3 times", ("-c", "pass"), "--help")
    measure("graft run examples/hello/flow.toml", "2.5 times, 80 MiB", TRIO, "run", str(HELLO))
    with tempfile.TemporaryDirectory() as directory:
        look_into_map(Path(directory))
    with tempfile.TemporaryDirectory() as directory:
        few, many = Path(directory) / "few", Path(directory) / "many"
        for path, count in ((few, 100), (many, FINISHED)):
            trio.run(two_runs, path)
            fill(path, count)
        seconds = statistics.median(trio.run(open_once, many) for _ in range(REPEATS))
        row(f"open a store with {FINISHED} finished runs", f"{seconds:.3f} s", aim="0.3 s")
        look(few, many)


if __name__ == "__main__":
    main()
