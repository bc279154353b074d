"""A cluster with a small quota and the default retention, through which several times the quota passes.

    python -m tests.bench.bench_full_store [--quota MIB] [--quotas N] [--age SECONDS] [--outbox]

Three `graft serve` processes and a `graft worker` run a task, of which 1% print. A program enqueues it as fast as the
worker drains it. Midway, a follower is killed and replaced with an empty one. The benchmark fails if a start is
refused, a task is lost or repeated, or the replacement does not catch up while the program is enqueueing.

The quota and `--age`, which stands for the hour below which runs are spared, are the only settings. Each row has the
maxima of any member since the previous row. Only `store` counts toward the quota, and `disk` sums the columns after it.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

import trio

from graft.service.maintenance.early_removal import MIN_AGE_VARIABLE
from graft.storage.space import EARLY_REMOVAL_STOP_FRACTION
from tests.bench.bench_backlog import private_mib
from tests.bench.bench_retention import PARTS, disk_bytes
from tests.chaos.fleet import Fleet, open_fleet, poll
from tests.support.backlogs import BacklogProject

MIB = 2**20
ROWS = 20
SAMPLE_SECONDS = 2.0
STALL_SECONDS = 120.0
CALIBRATION_RUNS = 2000
COLUMNS = ("store", "memory", "disk", *PARTS)

APP = """
import os
import sqlite3
import sys
import graft

app = graft.App("mail", release="v1", outbox=(lambda: sqlite3.connect("mail.db", 60)) if os.getenv("OUTBOX") else None)

@app.task
def send(n: int, to: str) -> str:
    if n % 100 == 0:
        print("sending to", to, file=sys.stderr)
    with open("ledger", "a") as ledger:
        ledger.write(f"{n} sent\\n")
    return "sent"
"""
CALLER = """
import asyncio, sys
from backlog_app import app, send

WINDOW = 50
MAX_BACKLOG = 300

async def main(first, stop):
    db = app.outbox and app.outbox()
    done = 0
    with open("ledger", "rb") as ledger:
        for low in range(first, stop, WINDOW):
            while low - (done := done + ledger.read().count(b"\\n")) > MAX_BACKLOG:
                await asyncio.sleep(0.02)
            calls = [(n, f"user{n}@example.com") for n in range(low, min(stop, low + WINDOW))]
            if db:
                with db:
                    for call in calls:
                        send.using(connection=db).enqueue(*call)
            else:
                await asyncio.gather(*(send.aenqueue(*call) for call in calls))

asyncio.run(main(*map(int, sys.argv[1:])))
"""


class Traffic:
    """The app's program and its ledger."""

    def __init__(self, project: BacklogProject, variables: dict[str, str]) -> None:
        self.project = project
        self._variables = variables
        self.enqueued = 0

    async def run_until(self, total: int) -> None:
        """Enqueue tasks up to this total, and wait until they have run. A refused start ends the program."""
        command = [sys.executable, "-c", CALLER, str(self.enqueued), str(total)]
        self.enqueued = total
        await trio.run_process(command, cwd=self.project.directory, env=os.environ | self._variables)
        await self.project.wait_for_effects(total)


async def state_bytes(fleet: Fleet) -> int:
    """Return the size of the leader's store without its Raft log, once it is idle."""
    await poll(lambda: is_drained(fleet))
    leader = await fleet.leader()
    previous = None
    while (size := (await poll(lambda: fleet.status(leader))).store_used_bytes - log_bytes(fleet, leader)) != previous:
        previous = size
        await trio.sleep(SAMPLE_SECONDS)
    return size


def log_bytes(fleet: Fleet, member: str) -> int:
    """Return the used part of the log's segments, which are padded with zeros."""
    return sum(len(path.read_bytes().rstrip(b"\0")) for path in fleet.processes[member].directory.glob("store/*.log"))


async def is_drained(fleet: Fleet) -> bool:
    statuses = await fleet.statuses()
    return bool(statuses) and not any(status.live_runs for status in statuses.values())


async def sample(fleet: Fleet) -> Counter[str]:
    """Return the largest sizes of any member, in bytes."""
    peaks = Counter[str]()
    for member, status in (await fleet.statuses()).items():
        sizes = await trio.to_thread.run_sync(disk_bytes, fleet.processes[member].directory)
        sizes["disk"] = sizes.total()
        sizes["store"] = status.store_used_bytes
        with suppress(OSError, IndexError):  # It has just been killed.
            sizes["memory"] = round(private_mib(fleet.pid(member)) * MIB)
        peaks |= sizes
    return peaks


async def print_curves(fleet: Fleet, project: BacklogProject, total: int) -> Counter[str]:
    """Print rows until all tasks have run, and return the maxima of the last quarter."""
    print("  runs  runs/s  " + "  ".join(column.rjust(6) for column in COLUMNS) + "  (MiB)")
    last_quarter = Counter[str]()
    done = first = project.count_effects()
    for row in range(1, ROWS + 1):
        done_before = done
        started_at = progressed_at = time.perf_counter()
        peaks = await sample(fleet)
        while done < first + (total - first) * row // ROWS:
            await trio.sleep(SAMPLE_SECONDS)
            peaks |= await sample(fleet)
            if done < (done := project.count_effects()):
                progressed_at = time.perf_counter()
            assert time.perf_counter() - progressed_at < STALL_SECONDS, f"stalled after {done} tasks"
        rate = (done - done_before) / (time.perf_counter() - started_at)
        cells = (f"{peaks[column] / MIB:.1f}".rjust(max(6, len(column))) for column in COLUMNS)
        print(f"{done:6}  {rate:6.0f}  " + "  ".join(cells), flush=True)
        if row > ROWS * 3 // 4:
            last_quarter |= peaks
    return last_quarter


async def replace_follower(fleet: Fleet, project: BacklogProject, total: int) -> None:
    """Replace a follower midway, and wait until it has applied what the leader had committed a moment before."""
    await project.wait_for_effects(total // 2)
    leader = await fleet.leader()
    member = next(member for member in fleet.running if member != leader)
    fleet.kill(member)
    fleet.wipe(member)
    fleet.start(member)
    started_at = time.perf_counter()

    async def has_caught_up() -> bool:
        commit = max((status.commit for status in (await fleet.statuses()).values()), default=0)
        await trio.sleep(SAMPLE_SECONDS)
        status = await fleet.status(member)
        return status is not None and 0 < commit <= status.applied

    while not await has_caught_up():
        assert project.count_effects() < total, f"{member} has not caught up while tasks were being enqueued"
    print(f"{member} was replaced, and caught up within {time.perf_counter() - started_at:.0f} s", flush=True)


async def measure(base: Path, options: argparse.Namespace) -> None:
    quota = options.quota * MIB
    os.environ[MIN_AGE_VARIABLE] = f"{options.age}s"
    async with open_fleet(base, plaintext=True, **{"storage.quota": f"{options.quota}MiB"}) as fleet:
        variables = {
            "GRAFT_SERVER": ",".join(process.address for process in fleet.processes.values()),
            "OUTBOX": "1" if options.outbox else "",
        }
        with closing(BacklogProject(base / "app")) as project:
            project.write("backlog_app.py", APP)
            project.spawn_worker(**variables)
            traffic = Traffic(project, variables)
            await traffic.run_until(100)
            empty = await state_bytes(fleet)
            await traffic.run_until(100 + CALIBRATION_RUNS)
            run_bytes = (await state_bytes(fleet) - empty) / CALIBRATION_RUNS
            total = round(options.quotas * quota / run_bytes)
            print(f"{run_bytes:.0f} bytes per finished run; {total:,} runs are {options.quotas:g} times the quota")
            fastest = EARLY_REMOVAL_STOP_FRACTION * quota / run_bytes / options.age
            print(f"above {fastest:.0f} runs/s, the spared runs alone would fill the store", flush=True)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(traffic.run_until, total)
                nursery.start_soon(replace_follower, fleet, project, total)
                peaks = await print_curves(fleet, project, total)
            await poll(lambda: is_drained(fleet))
            statuses = await fleet.settled()
            assert project.effects() == {n: ["sent"] for n in range(total)}, "a task was lost or repeated"
            assert "was refused" not in project.read("workers.log"), "a row of the outbox was refused"

        print(f"no start was refused, and each task ran once; {peaks['disk'] / MIB:.1f} MiB of disk at most, ", end="")
        print(f"which is {(peaks['disk'] - quota) / MIB:.1f} MiB beside the quota")
        for member, status in sorted(statuses.items()):
            print(*(f"{member}: {warning}" for warning in status.warnings), sep="\n")
            print(f"{member}: {fleet.processes[member].log.stat().st_size / MIB:.2f} MiB of messages on stderr")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quota", type=int, default=32, help="in MiB, at least 16")
    parser.add_argument("--quotas", type=float, default=5, help="how many times the quota passes through")
    parser.add_argument("--age", type=float, default=5, help="the seconds for which a finished run is spared")
    parser.add_argument("--outbox", action="store_true", help="enqueue through an outbox, whose tokens stay 30 days")
    with tempfile.TemporaryDirectory() as directory:
        trio.run(measure, Path(directory), parser.parse_args())


if __name__ == "__main__":
    main()
