"""Background tasks in Graft, Celery on Redis, Procrastinate and DBOS on PostgreSQL, with every write synced to disk.

A sample starts an empty server. One caller enqueues the jobs one after another, and then one worker is started. The
drain lasts from its first job until the server has recorded the last outcome, so it excludes the worker's start-up. The
CPU time is that of the caller, the server and the worker in both phases. Every job must run once and succeed.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from tests.bench import task_workloads
from tests.bench.bench_deployed import open_servers
from tests.bench.members import cpu_seconds, descendants
from tests.chaos.fleet import free_port
from tests.support.postgresql import open_postgresql
from tests.support.programs import find_program
from tests.support.waiting import pause_sync, until_sync

DRAIN_SECONDS: Final = 600
POLL_SECONDS: Final = 0.005


def open_graft(directory: Path) -> AbstractContextManager[str]:
    return open_servers([sys.executable], 1, directory, ())


@contextmanager
def open_redis(directory: Path) -> Iterator[str]:
    port = free_port()
    log = directory / "redis.log"
    command = [find_program("redis-server", "redis"), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "always"]
    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stdout=output) as server:
        try:
            until_sync(lambda: "Ready to accept connections" in log.read_text())
            yield f"redis://127.0.0.1:{port}"
        finally:
            server.kill()


@contextmanager
def open_database(_: Path) -> Iterator[str]:
    port = free_port()
    with open_postgresql("-h", "127.0.0.1", "-p", str(port)):
        yield f"postgresql://graft@127.0.0.1:{port}/postgres"


class System(NamedTuple):
    title: str
    source: str
    open_server: Callable[[Path], AbstractContextManager[str]]
    worker: tuple[str, ...]  # Python's arguments
    concurrency: int


_GRAFT_WORKER: Final = ("-m", "graft", "worker", "workload:app")
_CELERY_WORKER: Final = ("-m", "celery", "--app=workload", "worker", "--without-mingle", "--without-gossip")
_SERVE: Final = ("-c", "import workload; workload.serve()")

SYSTEMS: Final = {
    "graft": System("Graft", task_workloads.GRAFT, open_graft, _GRAFT_WORKER, 32),
    "celery": System("Celery, Redis", task_workloads.CELERY, open_redis, _CELERY_WORKER, os.cpu_count() or 1),
    "procrastinate": System("Procrastinate", task_workloads.PROCRASTINATE, open_database, _SERVE, 32),
    "dbos": System("DBOS, PostgreSQL", task_workloads.DBOS, open_database, _SERVE, 32),
}
"""By the name of the package."""


class Sample(NamedTuple):
    enqueue_ms: float
    jobs_per_second: float
    cpu_ms: float


ROWS: Final = (("Enqueue, ms", ".2f"), ("Drain, jobs/s", ",.0f"), ("CPU per job in all processes, ms", ".2f"))


def total_cpu_seconds() -> float:
    return sum(map(cpu_seconds, descendants(os.getpid())))


def request(caller: subprocess.Popen[str], *words: object) -> float:
    print(*words, file=caller.stdin, flush=True)
    response = caller.stdout.readline()
    assert response, "the caller has exited"
    return float(response)


def measure(system: System, jobs: int) -> Sample:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        (directory / "workload.py").write_text(system.source)
        effects = directory / "effects"
        effects.touch()
        log = directory / "worker.log"
        address = stack.enter_context(system.open_server(directory))
        variables = {"BENCH_SERVER": address, "BENCH_CONCURRENCY": str(system.concurrency)}

        def spawn(*arguments: str, **pipes: object) -> subprocess.Popen[str]:
            options = {"cwd": directory, "env": os.environ | variables, "text": True, "process_group": 0}
            process = stack.enter_context(subprocess.Popen([sys.executable, *arguments], **options, **pipes))
            stack.callback(lambda: process.returncode is not None or os.killpg(process.pid, signal.SIGKILL))
            return process

        caller = spawn("-c", "import workload; workload.call()", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        # An additional first job opens the caller's connection, and later marks the end of the worker's start-up.
        request(caller, "enqueue", 0, 1)
        assert not request(caller, "idle")
        os.sync()
        before = total_cpu_seconds()
        enqueue_seconds = request(caller, "enqueue", 1, jobs + 1)
        enqueue_cpu_seconds = total_cpu_seconds() - before

        worker = spawn(*system.worker, stdout=stack.enter_context(log.open("w")), stderr=subprocess.STDOUT)
        deadline = time.monotonic() + DRAIN_SECONDS

        def count_effects() -> int:
            return effects.stat().st_size // task_workloads.EFFECT_BYTES

        def wait_until(condition: Callable[[], object]) -> None:
            """Poll without backoff, which would add to the measured time."""
            while not condition():
                assert worker.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                pause_sync(POLL_SECONDS)

        wait_until(count_effects)
        before = total_cpu_seconds()
        uncounted = count_effects()
        wait_until(lambda: count_effects() > jobs)
        wait_until(lambda: request(caller, "idle"))
        finished = time.monotonic()
        drain_cpu_seconds = total_cpu_seconds() - before

        numbers, times = zip(*map(str.split, effects.read_text().splitlines()), strict=True)
        assert sorted(map(int, numbers)) == list(range(jobs + 1))
        assert request(caller, "succeeded") == jobs + 1
    return Sample(
        enqueue_ms=1000 * enqueue_seconds / jobs,
        jobs_per_second=jobs / (finished - min(map(float, times))),
        cpu_ms=1000 * (enqueue_cpu_seconds / jobs + drain_cpu_seconds / max(1, jobs + 1 - uncounted)),
    )


def print_table(samples: dict[System, list[Sample]]) -> None:
    print(f"| | {' | '.join(system.title for system in samples)} |")
    print("| --- |" + " ---: |" * len(samples))
    for index, (title, spec) in enumerate(ROWS):
        medians = [statistics.median(sample[index] for sample in rounds) for rounds in samples.values()]
        print(f"| {title} | {' | '.join(format(median, spec) for median in medians)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default=",".join(SYSTEMS), help="the systems to compare (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=1000, help="the number of jobs in a sample")
    parser.add_argument("--rounds", type=int, default=3, help="the number of samples of each system")
    parser.add_argument("--concurrency", type=int, help="the jobs that a worker runs at once, in every system")
    options = parser.parse_args()
    systems = []
    for name in options.systems.split(","):
        if name not in SYSTEMS:
            parser.error(f"no system {name}; there are {', '.join(SYSTEMS)}")
        system = SYSTEMS[name]
        if find_spec(name):
            systems.append(system._replace(concurrency=options.concurrency or system.concurrency))
        else:
            print(f"Skipping {system.title}: use `nox -s bench`, or install it with `pip install {name}`")
    samples: dict[System, list[Sample]] = {}
    for _ in range(options.rounds):
        for system in systems:
            try:
                sample = measure(system, options.jobs)
            except pytest.skip.Exception as reason:
                print(f"Skipping {system.title}: {reason}")
                continue
            print(system.title, *(f"{key}={value:.2f}" for key, value in sample._asdict().items()), file=sys.stderr)
            samples.setdefault(system, []).append(sample)
        systems.reverse()
    print_table(samples)


if __name__ == "__main__":
    main()
