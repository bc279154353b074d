"""Many concurrent runs of a deployed flow, compared with library calls and with DBOS on SQLite.

    python -m tests.bench.bench_deployed [SYSTEM …] [--runs 100,1000] [--rounds 3] [--beside PYTHON]

One program awaits all runs at once, and checks every result. The steps are async functions in a module that imports
pandas. Time and memory are those of runs with three steps that each wait one second. The rate is that of runs with five
no-op steps, as the median of the rounds. Each system starts afresh with default settings, and completes one run of each
flow before the clock starts. Members use fsync, and plaintext on loopback.

Memory is the peak sum of the proportional set size (PSS), which counts a shared page once, over the caller, the members
and all their descendants. It is sampled twice a second, in the same way for every system.
"""

from __future__ import annotations

import argparse
import os
import select
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import trio

from graft.client import Client
from tests.bench.members import descendants, free_addresses
from tests.bench.rounds import end_progress, show_progress
from tests.support.waiting import until, until_sync

CALLER: Final = Path(__file__).with_name("deployed_caller.py")
SAMPLE_SECONDS: Final = 0.5
MAX_PRIVATE_RUNS: Final = 100  # each needs a process with its own pandas
WORKLOAD: Final = """\
import asyncio
import pandas
{imports}

@{step}
async def wait(number: int) -> int:
    await asyncio.sleep(1)
    return number + 1

@{step}
async def increment(number: int) -> int:
    return number + 1

@{flow}
{define} waiting(number: int):
    for _ in range(3):
        number = {call}wait(number)
    return number

@{flow}
{define} noop(number: int):
    for _ in range(5):
        number = {call}increment(number)
    return number
"""
GRAFT: Final = {"imports": "import graft", "step": "graft.task", "flow": "graft.flow", "define": "def", "call": ""}
SHARED: Final = GRAFT | {"flow": "graft.flow(hosts='shared')"}
DBOS: Final = {
    "imports": "from dbos import DBOS",
    "step": "DBOS.step()",
    "flow": "DBOS.workflow()",
    "define": "async def",
    "call": "await ",
}


class System(NamedTuple):
    title: str
    syntax: dict[str, str]  # fills in WORKLOAD
    members: int = 0
    python: str = sys.executable


class Figures(NamedTuple):
    seconds: float
    mib: float
    runs_per_second: float


SYSTEMS: Final = {
    "library": System("Library call", GRAFT),
    "dbos": System("DBOS on SQLite", DBOS),
    "shared": System("Deployed, shared hosts", SHARED, 1),
    "private": System("Deployed, private hosts", GRAFT, 1),
    "cluster": System("Three members, shared hosts", SHARED, 3),
}


def memory_mib() -> float:
    """Return the total PSS of this process's descendants."""
    kib = 0
    for pid in descendants(os.getpid()):
        with suppress(OSError, IndexError):  # it has exited
            kib += int(Path(f"/proc/{pid}/smaps_rollup").read_text().partition("\nPss:")[2].split()[0])
    return kib / 1024


@contextmanager
def open_servers(python: list[str], members: int, directory: Path, flows: tuple[str, ...]) -> Iterator[str]:
    """Start the members with the command `python`, deploy flows of `code/workload.py`, and yield the addresses."""
    addresses = dict(zip("abc", free_addresses(members), strict=False))
    servers = ",".join(addresses.values())
    graft = [*python, "-m", "graft"]
    with ExitStack() as stack:
        for name, address in addresses.items():
            command = [*graft, "serve", "--plaintext", "--stop-at-eof", "--name", name, "--listen", address]
            command += ["--data", str(directory / name), "--set=observability.log_level=error"]
            command += [f"--set=discovery.founders={','.join(addresses)}", f"--set=discovery.peers={servers}"]
            member = stack.enter_context(subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE))
            stack.callback(member.kill)
        trio.run(wait_for_members, list(addresses.values()))
        for flow in flows:
            command = [*graft, "deploy", f"workload.py:{flow}", "--server", servers]
            deployed = subprocess.run(command, cwd=directory / "code", capture_output=True, text=True)
            assert deployed.returncode == 0, deployed.stderr
        yield servers


async def wait_for_members(addresses: list[str]) -> None:
    async def are_live() -> bool:
        async with Client(*addresses) as client:
            return sum(member.live for member in await client.members()) == len(addresses)

    await until(are_live)


def run_batch(caller: subprocess.Popen[str], flow: str, count: int) -> tuple[float, float]:
    """Return the seconds that concurrent runs take, and the peak memory if they are of the waiting flow."""
    print(flow, count, file=caller.stdin, flush=True)
    peak = 0.0
    while flow == "waiting" and not select.select([caller.stdout], [], [], SAMPLE_SECONDS)[0]:
        peak = max(peak, memory_mib())
    if not (line := caller.stdout.readline()):
        raise ChildProcessError(f"{count} runs of the flow `{flow}` failed")
    return float(line), peak


def measure(system: System, counts: list[int], rounds: int) -> Iterator[tuple[int, Figures]]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        (code := directory / "code").mkdir()
        (code / "workload.py").write_text(WORKLOAD.format_map(system.syntax))
        command = [system.python, str(CALLER), "dbos" if system.syntax is DBOS else "graft"]
        if system.members:
            servers = open_servers([system.python], system.members, directory, ("waiting", "noop"))
            command.append(stack.enter_context(servers))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        caller = stack.enter_context(subprocess.Popen(command, cwd=code, **pipes))
        run_batch(caller, "waiting", 1)
        run_batch(caller, "noop", 1)
        for count in counts:
            if count <= MAX_PRIVATE_RUNS or not (system.members and system.syntax is GRAFT):
                show_progress(f"{system.title}: {count:,} runs")
                seconds, mib = run_batch(caller, "waiting", count)
                rate = median(count / run_batch(caller, "noop", count)[0] for _ in range(rounds))
                yield count, Figures(seconds, mib, rate)
        processes = descendants(os.getpid())
    until_sync(lambda: not any(map(is_running, processes)))  # they would slow down the next system


def is_running(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


def print_table(results: dict[int, dict[str, Figures]]) -> None:
    print("| Runs | System | Time | Memory (PSS) | No-op runs per second |\n| --- | --- | --- | --- | --- |")
    for count, rows in results.items():
        library = rows.get(SYSTEMS["library"].title)
        for title, figures in rows.items():
            cells = [f"{figures.seconds:.1f} s", f"{figures.mib:,.0f} MiB", f"{figures.runs_per_second:.0f}"]
            if library and figures is not library:
                cells = [f"{cell} ({a / b:.2f}x)" for cell, a, b in zip(cells, figures, library, strict=True)]
            print(f"| {count:,} | {title} | {' | '.join(cells)} |")
    print("\nRatios are to the library call. Targets for shared hosts: time 1.3x, memory 2.5x, rate 0.7x.")


def parse_counts(text: str) -> list[int]:
    return sorted(map(int, text.split(",")))  # ascending, since a process rarely gives memory back


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("systems", nargs="*", metavar="SYSTEM", help=f"{', '.join(SYSTEMS)} (default: all)")
    parser.add_argument("--runs", type=parse_counts, default=[100, 1000], help="the numbers of concurrent runs")
    parser.add_argument("--rounds", type=int, default=3, help="how often to measure the no-op rate")
    parser.add_argument("--beside", metavar="PYTHON", help="repeat `library` and `private` with another installation")
    options = parser.parse_args()
    if unknown := set(options.systems) - SYSTEMS.keys():
        parser.error(f"no system {', '.join(sorted(unknown))}; there are {', '.join(SYSTEMS)}")
    names = options.systems or [name for name in SYSTEMS if name != "dbos" or find_spec("dbos")]
    systems = [SYSTEMS[name] for name in names]
    for system in [system for system in systems if options.beside and system.syntax is GRAFT]:
        systems.append(system._replace(title=f"{system.title}, other version", python=os.path.abspath(options.beside)))
    for variable in [variable for variable in os.environ if variable.startswith("GRAFT_")]:
        del os.environ[variable]
    results: dict[int, dict[str, Figures]] = {count: {} for count in options.runs}
    failures = []
    for system in systems:
        try:
            for count, figures in measure(system, options.runs, options.rounds):
                results[count][system.title] = figures
        except ChildProcessError as error:
            failures.append(f"{system.title}: {error}")
    end_progress()
    print_table(results)
    print(*failures, sep="\n", file=sys.stderr)
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
