"""A member's memory and disk use over many runs of a deployed flow with retention.

    python -m tests.bench.bench_retention [--runs N] [--hosts shared] [--callers N] [--keep N] [--audit-entries N]

Each run has three Python steps, one of which prints, and every twentieth run fails. The audit chain has its own
retention, which is set too; `--audit-entries 0` selects its default. Each row has the maxima since the previous row.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from fnmatch import fnmatch
from pathlib import Path

import psutil
import trio

from graft.client import Client
from graft_dsl import compile_file
from tests.bench.members import free_addresses

GRAFT = [sys.executable, "-m", "graft"]
ROWS = 10
SAMPLE_SECONDS = 1.0
FAILURE_INTERVAL = 20
MODULE = f"""
def load(number):
    print("loading", number)
    return number

def check(number):
    assert number % {FAILURE_INTERVAL}, number
    return number

def double(number):
    return 2 * number
"""
FLOW = """
name = "small"
params.number.type = "int"
outputs.doubled = "${ double.out }"
nodes.load = { python = "benchsteps:load", with.number = "${ params.number }" }
nodes.check = { python = "benchsteps:check", with.number = "${ load.out }" }
nodes.double = { python = "benchsteps:double", with.number = "${ check.out }" }
"""
PARTS = {  # the first pattern that matches a path in the data directory applies
    "Raft log": ("store/*.log",),
    "state": ("store/*", "snapshots/*"),
    "index": ("search/*",),
    "step logs": ("logs/*",),
    "audit file": ("audit.log*",),
    "run dirs": ("scratch/*", "bundles/*"),
    "files": ("files/*",),
    "other": ("*",),
}
MEMORY = ("member", "of it heap", "hosts")


def disk_bytes(data: Path) -> Counter[str]:
    """Return the allocated size of each part of a data directory."""
    sizes = Counter[str]()
    for parent, directories, files in os.walk(data):
        for path in (os.path.join(parent, name) for name in (*directories, *files)):
            name = path.removeprefix(f"{data}/")
            part = next(part for part, patterns in PARTS.items() if any(fnmatch(name, pattern) for pattern in patterns))
            with suppress(FileNotFoundError):
                sizes[part] += os.lstat(path).st_blocks * 512
    return sizes


def sample(member: psutil.Process, data: Path) -> Counter[str]:
    """Return the resident memory and the disk use in bytes. The heap excludes mapped files, such as the store."""
    sizes, memory = disk_bytes(data), member.memory_info()
    sizes["disk"] = sizes.total()
    sizes["member"], sizes["of it heap"] = memory.rss, memory.rss - memory.shared
    for child in member.children(recursive=True):
        with suppress(psutil.Error):
            sizes["hosts"] += child.memory_info().rss
    return sizes


@contextmanager
def serve(base: Path, audit_entries: int) -> Iterator[tuple[psutil.Process, str]]:
    """Run a single member, and yield its process and address."""
    [address] = free_addresses(1)
    command = [*GRAFT, "serve", "--plaintext", "--name=a", "--founder=a", f"--data={base}/data", f"--listen={address}"]
    command.append(f"--set=observability.audit_entries={audit_entries}")
    with open(base / "member.log", "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield psutil.Process(process.pid), address
        except BaseException:
            print((base / "member.log").read_text()[-2000:], file=sys.stderr)
            raise
        finally:
            process.terminate()


async def call(client: Client, numbers: Iterator[int]) -> None:
    for number in numbers:
        view = await client.wait(await client.start_flow("small", {"number": number}))
        assert view.status == ("succeeded" if number % FAILURE_INTERVAL else "failed"), view.error


async def peak_sizes(client: Client, member: psutil.Process, data: Path, numbers: range, callers: int) -> Counter[str]:
    """Run the flow with each of the numbers, and return the largest sizes meanwhile."""
    peaks, pending = Counter[str](), iter(numbers)
    async with trio.open_nursery() as nursery:
        for _ in range(callers):
            nursery.start_soon(call, client, pending)
        while nursery.child_tasks:
            await trio.sleep(SAMPLE_SECONDS)
            peaks |= await trio.to_thread.run_sync(sample, member, data)
    return peaks


async def measure(base: Path, options: argparse.Namespace) -> None:
    flow = base / "flow" / "flow.toml"
    flow.parent.mkdir()
    flow.with_name("benchsteps.py").write_text(MODULE)
    flow.write_text(
        FLOW + f"retention.keep = {options.keep}\n" + (f'hosts = "{options.hosts}"' if options.hosts else "")
    )
    columns, count = (*MEMORY, "disk", *PARTS), options.runs // ROWS
    with serve(base, options.audit_entries) as (member, address):
        async with Client(address, patience_seconds=120) as client:
            await client.deploy_flow(compile_file(flow))
            print("  runs  runs/s  " + "  ".join(column.rjust(6) for column in columns) + "  (MiB)")
            for first in range(0, ROWS * count, count):
                started = time.perf_counter()
                peaks = await peak_sizes(client, member, base / "data", range(first, first + count), options.callers)
                cells = (f"{peaks[column] / 2**20:.1f}".rjust(max(6, len(column))) for column in columns)
                rate = count / (time.perf_counter() - started)
                print(f"{first + count:6}  {rate:6.0f}  " + "  ".join(cells), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name, default in {"runs": 20_000, "callers": 8, "keep": 100, "audit-entries": 2000}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--hosts", choices=("private", "shared"), help="the flow's `hosts` key")
    with tempfile.TemporaryDirectory() as directory:
        trio.run(measure, Path(directory), parser.parse_args())


if __name__ == "__main__":
    main()
