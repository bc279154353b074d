"""Shell step overhead through the CLI: `python -m tests.bench shell_steps`.

The baselines start the same shell without Graft: `make -j8`, `posix_spawn`, `subprocess.run`, and `trio.run_process`
with one `fdatasync`. They are interleaved so that background load affects both sides. The time of a single-step `graft
run` is subtracted. Directories are created under TMPDIR, which may be on disk or in memory.
"""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from operator import sub, truediv
from pathlib import Path

import trio

from graft.worker.kinds.commands import default_shell
from tests.bench.floor import row

ITEMS, AT_ONCE = 1000, 8
LINKS = 300
ROUNDS = 5

MAP = """graft = 1
name = "map"
[nodes.work]
for_each = "${{ range({count}) }}"
max_parallel = {at_once}
run = "true"
"""
LINK = """
[nodes.link_{index}]
needs = [{before}]
run = "true"
"""

Spent = tuple[float, float]
"""Wall and CPU seconds, including finished child processes."""


def spent(work: Callable[[], object]) -> Spent:
    started, used = time.perf_counter(), _processor_seconds()
    work()
    return time.perf_counter() - started, _processor_seconds() - used


def _processor_seconds() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def graft(flow: str) -> Spent:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "flow.toml").write_text(flow)
        command = [sys.executable, "-m", "graft", "run", "flow.toml"]
        return spent(lambda: subprocess.run(command, cwd=directory, capture_output=True, check=True))


def map_of(count: int) -> str:
    return MAP.format(count=count, at_once=AT_ONCE)


def chain_of(count: int) -> str:
    links = (LINK.format(index=index, before=f'"link_{index - 1}"' if index else "") for index in range(count))
    return 'graft = 1\nname = "chain"\n' + "".join(links)


def make() -> Spent:
    shell, *options = default_shell()
    targets = [f"item_{index}" for index in range(ITEMS)]
    rules = "".join(f"{target}:\n\t@true\n" for target in targets)
    with tempfile.TemporaryDirectory() as directory:
        head = f"SHELL = {shell}\n.SHELLFLAGS = {' '.join(options)}\nall: {' '.join(targets)}\n"
        Path(directory, "Makefile").write_text(head + rules)
        return spent(lambda: subprocess.run(["make", "-s", f"-j{AT_ONCE}"], cwd=directory, check=True))


def with_subprocess() -> Spent:
    command = [*default_shell(), "true"]
    return spent(lambda: [subprocess.run(command, capture_output=True, check=True) for _ in range(LINKS)])


def with_spawn() -> Spent:
    command = [*default_shell(), "true"]
    return spent(lambda: [os.waitpid(os.posix_spawn(command[0], command, os.environb), 0) for _ in range(LINKS)])


def with_trio() -> Spent:
    """Time a minimal durable chain, which syncs 4 KiB to a preallocated file after each command."""

    async def main(file: int) -> None:
        for index in range(LINKS):
            await trio.run_process([*default_shell(), "true"], capture_stdout=True, capture_stderr=True)
            os.pwrite(file, b"x" * 4096, index * 4096)
            os.fdatasync(file)

    with tempfile.NamedTemporaryFile() as file:
        os.posix_fallocate(file.fileno(), 0, LINKS * 4096)
        os.fsync(file.fileno())
        return spent(lambda: trio.run(main, file.fileno()))


def main() -> None:
    """Compare each result with the baseline from the same round, since machine speed varies."""
    rates, processor, bare, chains = (list[tuple[float, float]]() for _ in range(4))
    graft(map_of(1))  # warm the bytecode cache
    for _ in range(ROUNDS):
        start = graft(map_of(1))
        wall, used = graft(map_of(ITEMS))
        rates.append(((ITEMS - 1) / (wall - start[0]), ITEMS / make()[0]))
        step = (used - start[1]) / (ITEMS - 1) * 1e3
        processor.append((step, with_subprocess()[1] / LINKS * 1e3))
        bare.append((step, with_spawn()[1] / LINKS * 1e3))
        chains.append(((graft(chain_of(LINKS))[0] - start[0]) / (LINKS - 1) * 1e3, with_trio()[0] / LINKS * 1e3))
    rate, floor = middle(rates, truediv)
    row(f"map of {ITEMS}, {AT_ONCE} at once", f"{rate:.0f} steps/s", f"{floor:.0f} /s, make", rate / floor, "ratio 0.7")
    ours, floor = middle(processor, truediv)
    row("the same, processor time of a step", f"{ours:.2f} ms", f"{floor:.2f} ms, subprocess.run", ours / floor, "1.7")
    ours, floor = middle(bare, truediv)
    row("the same", f"{ours:.2f} ms", f"{floor:.2f} ms, posix_spawn", ours / floor)
    ours, floor = middle(chains, sub)
    baseline = f"{floor:.2f} ms, trio.run_process and fdatasync"
    row("chain, a step", f"{ours:.2f} ms", baseline, ours / floor, f"1 ms more; it is {ours - floor:.2f}")


def middle(rounds: list[tuple[float, float]], compare: Callable[[float, float], float]) -> tuple[float, float]:
    """Return the median round, ranked by comparing each result with its baseline."""
    return sorted(rounds, key=lambda pair: compare(*pair))[len(rounds) // 2]


if __name__ == "__main__":
    main()
