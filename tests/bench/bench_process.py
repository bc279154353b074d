"""Wall time and memory of CLI commands: startup, a small run, and opening and querying large stores."""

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

from graft.api import exit_codes
from graft.member.embedded.engine import open_embedded
from tests.bench.bench_engine import MODULE
from tests.bench.bench_finding import fill, two_runs
from tests.bench.bench_map import TRIO
from tests.bench.bench_steps import fan_flow
from tests.bench.floor import row

HELLO = Path("examples/hello/flow.toml").absolute()
FINISHED, ITEMS, REPEATS = 100_000, 100_000, 7
WAITS = 'graft = 1\nname = "waits"\n[nodes.ask]\nwait = "signal"\nsignal = "go"\n'
WAITING_RUN = "waits"  # the id of the run of WAITS
GRAFT = ("-m", "graft")
HEAD = """import os, sys; os.execvp("sh", ["sh", "-c", '"$@" | head', "sh", *sys.argv[1:]])"""


def process(*arguments: str, cwd: str) -> tuple[float, float]:
    """Return the wall time and peak memory (MiB) of a Python process."""
    started = time.perf_counter()
    child = subprocess.Popen(
        [sys.executable, *arguments], cwd=cwd, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    expected = exit_codes.WAITING if WAITING_RUN in arguments else exit_codes.SUCCEEDED
    assert child.returncode == expected, f"{arguments} exited with {child.returncode}"
    return time.perf_counter() - started, usage.ru_maxrss / 1024


def measure(what: str, aim: str, ours: tuple[str, ...], baseline: tuple[str, ...]) -> None:
    """Interleave two Python commands and print the median per-round ratio."""
    with tempfile.TemporaryDirectory() as cwd:
        process(*ours, cwd=cwd)
        taken = [(*process(*ours, cwd=cwd), process(*baseline, cwd=cwd)[0]) for _ in range(REPEATS)]
    seconds, memory, floor = map(statistics.median, zip(*taken, strict=True))
    ratio = statistics.median(one / other for one, _, other in taken)
    own = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024  # inherited by children, so it hides lower peaks
    peak = f" {memory:.0f} MiB" if memory > own else ""
    row(what, f"{seconds:.3f} s{peak}", f"{floor:.3f} s", ratio, aim)


def compare(what: str, command: tuple[str, ...], few: Path, many: Path) -> None:
    """Compare a command on a large and a small data directory."""
    measure(what, "1.2 times", (*command, "--data", str(many)), (*command, "--data", str(few)))


def measure_inspection(few: Path, many: Path) -> None:
    """Compare inspection commands on stores with many and few runs."""
    (few.parent / "waits.toml").write_text(WAITS)
    for data in (few, many):
        process(*GRAFT, "run", "waits.toml", "--id", WAITING_RUN, "--data", str(data), cwd=str(few.parent))
    commands = (
        "show shop-57",
        "explain shop-57 pay",
        "events shop-57",
        "logs shop-57",
        f"resume {WAITING_RUN}",
        "runs",
    )
    for words in commands:
        compare(f"graft {words}, among {FINISHED} runs", (*GRAFT, *words.split()), few, many)


def inspect_map(directory: Path) -> None:
    """Run and inspect a very wide map, compared with one of 100 items."""
    (directory / "benchsteps.py").write_text(MODULE)
    for width in (100, ITEMS):
        (directory / "flow.toml").write_text(f'graft = 1\nname = "bench"\n{fan_flow(width)}')
        seconds, peak = process(*GRAFT, "run", "flow.toml", "--data", str(width), cwd=str(directory))
    row(f"graft run, a map of {ITEMS}", f"{seconds:.1f} s {peak:.0f} MiB", aim="250 MiB")
    few, many = directory / "100", directory / str(ITEMS)
    for words in ("show last", "explain last each[57]", "logs last each[57]"):
        compare(f"graft {words}, in that map", (*GRAFT, *words.split()), few, many)
    compare("graft events | head, in that map", ("-c", HEAD, sys.executable, *GRAFT, "events", "last"), few, many)


async def open_once(path: Path) -> float:
    started = time.perf_counter()
    async with open_embedded(path):
        return time.perf_counter() - started


def main() -> None:
    measure("graft --help", "3 times", (*GRAFT, "--help"), ("-c", "pass"))
    measure("graft run examples/hello/flow.toml", "2.5 times, 80 MiB", (*GRAFT, "run", str(HELLO)), TRIO)
    with tempfile.TemporaryDirectory() as directory:
        inspect_map(Path(directory))
    with tempfile.TemporaryDirectory() as directory:
        few, many = Path(directory) / "few", Path(directory) / "many"
        for path, count in ((few, 100), (many, FINISHED)):
            trio.run(two_runs, path)
            fill(path, count)
        seconds = statistics.median(trio.run(open_once, many) for _ in range(REPEATS))
        row(f"open a store with {FINISHED} finished runs", f"{seconds:.3f} s", aim="0.3 s")
        measure_inspection(few, many)


if __name__ == "__main__":
    main()
