"""A member's private memory, CPU time per job and restart time, with a small backlog and with large ones.

    python -m tests.bench.bench_backlog --stores DIR --queued 1000000 --drain 50000 --sleeping 100000

Each store is filled once, kept in DIR, and measured on a copy. Queued runs are started through the service of an
in-process engine, and an interrupted fill of those continues where it stopped. Sleeping runs are begun by a real
worker, and have the small backlog queued behind them.

The measurement uses `graft serve` and `graft worker`, on a new release. A job is an async flow with one task. Private
memory is the highest sample of `RssAnon`. A restart follows SIGKILL, and lasts until the member answers a read.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple

import trio

from graft.member.embedded.engine import open_embedded
from graft.platform.system import tune_memory
from graft.service.local import LocalService
from tests.chaos.fleet import Fleet, cpu_seconds, open_fleet
from tests.support.backlogs import BacklogProject, enqueue, starts_of
from tests.support.waiting import until

MEMBER = "a"
BATCH = 250
REPORT_EVERY = 50_000
RESTARTS = 3
SAMPLE_SECONDS = 0.1
START_SECONDS = 600


class Measurement(NamedTuple):
    private_mib: float
    member_ms: float
    worker_ms: float
    jobs_per_second: float
    first_job_seconds: float
    restart_seconds: float


@asynccontextmanager
async def open_member(base: Path) -> AsyncIterator[tuple[Fleet, BacklogProject, str]]:
    """Yield a fleet whose only member has not started, the app, and the member's address."""
    async with open_fleet(base, MEMBER, plaintext=True, start=False) as fleet:
        with closing(BacklogProject(base / "app")) as project:
            yield fleet, project, fleet.processes[MEMBER].address


async def create_store(base: Path, sleeping: int) -> None:
    """Create a store with the app and its sleeping runs."""
    async with open_member(base) as (fleet, project, address), fleet.client() as client:
        fleet.start(MEMBER)
        await fleet.all_live()
        project.register(address)
        if sleeping:
            before = cpu_seconds(fleet.pid(MEMBER))
            worker = project.spawn_worker(GRAFT_SERVER=address)
            await enqueue(client, "sleeper", range(-sleeping, 0))
            await project.wait_for_effects(sleeping)

            async def are_asleep() -> bool:
                return sum(queue.waiting for queue in await client.queues()) == sleeping

            await until(are_asleep)
            spent = cpu_seconds(fleet.pid(MEMBER)) - before + cpu_seconds(worker.pid)
            print(f"{sleeping:,} runs asleep: {1000 * spent / sleeping:.2f} ms of CPU each", flush=True)
            worker.terminate()
            await until(lambda: worker.poll() is not None)
        await fleet.shut_down(MEMBER)


async def fill(base: Path, queued: int, sleeping: int) -> None:
    """Create or complete a store. The file `filled` has the number of its queued runs."""
    progress = trio.Path(base, "filled")
    if not await progress.exists():
        await create_store(base, sleeping)
        await progress.write_text("0")
    first = int(await progress.read_text())
    if first == queued:
        return
    async with open_embedded(base / "data" / MEMBER) as engine:
        service = LocalService(engine, user="bench")
        before = time.process_time()
        for low in range(first, queued, BATCH):
            high = min(low + BATCH, queued)
            async with trio.open_nursery() as nursery:
                for start in await starts_of(service, "job", range(low, high)):
                    nursery.start_soon(service.start_run, start)
            await progress.write_text(str(high))
            if high == queued or high % REPORT_EVERY == 0:
                cost = 1000 * (time.process_time() - before) / (high - first)
                print(f"{high:,} runs queued: {cost:.2f} ms of CPU each", flush=True)


def private_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]) / 1024


async def time_start(fleet: Fleet) -> float:
    """Start the member, and return the seconds until it answers a linearizable read."""

    async def read() -> object:
        async with fleet.client(patience_seconds=0) as client:
            return await client.summary("r0")

    started = time.perf_counter()
    fleet.start(MEMBER)
    await until(read, START_SECONDS)
    return time.perf_counter() - started


async def measure(base: Path, unfinished: int, jobs: int) -> Measurement:
    memory: list[float] = []

    async def sample_memory() -> None:
        while True:
            memory.append(private_mib(fleet.pid(MEMBER)))
            await trio.sleep(SAMPLE_SECONDS)

    async with open_member(base) as (fleet, project, address), trio.open_nursery() as nursery:
        await time_start(fleet)
        nursery.start_soon(sample_memory)
        restarts = []
        for _ in range(RESTARTS):
            fleet.kill(MEMBER)
            restarts.append(await time_start(fleet))
        await fleet.all_live()
        assert (await until(lambda: fleet.status(MEMBER))).live_runs == unfinished

        spawned = time.perf_counter()
        worker = project.spawn_worker(RELEASE="v2", GRAFT_SERVER=address)
        await project.wait_for_effects(1)
        started = time.perf_counter()
        done_before = project.count_effects()
        member_before = cpu_seconds(fleet.pid(MEMBER))
        worker_before = cpu_seconds(worker.pid)
        await project.wait_for_effects(jobs)
        done = project.count_effects() - done_before
        measurement = Measurement(
            private_mib=max(memory),
            member_ms=1000 * (cpu_seconds(fleet.pid(MEMBER)) - member_before) / done,
            worker_ms=1000 * (cpu_seconds(worker.pid) - worker_before) / done,
            jobs_per_second=done / (time.perf_counter() - started),
            first_job_seconds=started - spawned,
            restart_seconds=statistics.median(restarts),
        )
        nursery.cancel_scope.cancel()
    return measurement


def describe(result: Measurement, baseline: Measurement) -> str:
    return (
        f"{result.private_mib:.0f} MiB private; "
        f"CPU per job {result.member_ms:.2f} ms in the member ({result.member_ms / baseline.member_ms:.2f}x) "
        f"and {result.worker_ms:.2f} ms in the worker; {result.jobs_per_second:.0f} jobs/s, "
        f"the first after {result.first_job_seconds:.1f} s; "
        f"restart {result.restart_seconds:.2f} s ({result.restart_seconds / baseline.restart_seconds:.2f}x)"
    )


async def run_cases(options: argparse.Namespace, stores: Path) -> None:
    cases = [(options.baseline, 0)]
    if options.queued:
        cases.append((options.queued, 0))
    if options.sleeping:
        cases.append((options.baseline, options.sleeping))
    results = []
    for queued, sleeping in cases:
        store = stores / f"{queued}-queued-{sleeping}-sleeping"
        await fill(store, queued, sleeping)
        if options.fill_only:
            continue
        with tempfile.TemporaryDirectory(dir=stores) as copy:
            await trio.run_process(["cp", "-a", store / "data", copy])
            # Otherwise the member's first fsync would wait for the copy.
            await trio.run_process(["sync", "--file-system", copy])
            results.append(await measure(Path(copy), queued + sleeping, min(queued, options.drain)))
        print(f"{queued:,} queued, {sleeping:,} sleeping: {describe(results[-1], results[0])}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stores", type=Path, help="where to keep the filled stores (default: a temporary directory)")
    parser.add_argument("--baseline", type=int, default=1000, help="the size of the small backlog")
    parser.add_argument("--queued", type=int, default=20_000, help="the size of the large backlog, or 0 to skip it")
    parser.add_argument("--drain", type=int, default=5000, help="the most jobs to run from a backlog")
    parser.add_argument("--sleeping", type=int, default=5000, help="the number of sleeping runs, or 0 to skip them")
    parser.add_argument("--fill-only", action="store_true", help="fill the stores without measuring them")
    options = parser.parse_args()
    tune_memory()
    with tempfile.TemporaryDirectory() as scratch:
        trio.run(run_cases, options, (options.stores or Path(scratch)).resolve())


if __name__ == "__main__":
    main()
