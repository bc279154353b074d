"""Background tasks in Graft, Celery on Redis, Procrastinate and DBOS on PostgreSQL, with every write synced to disk.

A sample starts an empty server. One caller enqueues the jobs one after another, and then one worker is started. The
drain lasts from its first job until the server has recorded the last outcome, so it excludes the worker's start-up. The
CPU time is that of the caller, the server and the worker in both phases. Every job must run once and succeed.

An identical twin of Graft is the control, and `old` is the previous release.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

import pytest

from tests.bench import task_workloads
from tests.bench.bench_deployed import open_servers
from tests.bench.members import cpu_seconds, descendants
from tests.bench.rounds import (
    TWIN,
    Rounds,
    add_selection,
    end_progress,
    in_turn,
    positive,
    prepare_process,
    print_header,
    print_row,
    show_progress,
)
from tests.bench.trees import python_of, version_check
from tests.chaos.fleet import free_port
from tests.compatibility.releases import PREVIOUS
from tests.support.postgresql import open_postgresql
from tests.support.programs import find_program
from tests.support.waiting import pause_sync, until_sync

DRAIN_SECONDS: Final = 600
POLL_SECONDS: Final = 0.005


def open_graft(directory: Path, release: str = "") -> AbstractContextManager[str]:
    return open_servers(python_of(release), 1, directory, ())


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
    package: str = "graft"
    release: str = ""  # empty for this checkout


_GRAFT_WORKER: Final = ("-m", "graft", "worker", "workload:app")
_CELERY_WORKER: Final = ("-m", "celery", "--app=workload", "worker", "--without-mingle", "--without-gossip")
_SERVE: Final = ("-c", "import workload; workload.serve()")

_GRAFT: Final = System("Graft", task_workloads.GRAFT, open_graft, _GRAFT_WORKER, 32)
_CORES: Final = os.cpu_count() or 1

SYSTEMS: Final = {
    "old": _GRAFT._replace(
        title=f"Graft at {PREVIOUS}", open_server=partial(open_graft, release=PREVIOUS), release=PREVIOUS
    ),
    f"{TWIN}graft": _GRAFT._replace(title="Graft, twin"),
    "graft": _GRAFT,
    "dbos": System("DBOS, PostgreSQL", task_workloads.DBOS, open_database, _SERVE, 32, "dbos"),
    "celery": System("Celery, Redis", task_workloads.CELERY, open_redis, _CELERY_WORKER, _CORES, "celery"),
    "procrastinate": System("Procrastinate", task_workloads.PROCRASTINATE, open_database, _SERVE, 32, "procrastinate"),
}
"""In the order of their turns."""

ENQUEUE: Final = "Enqueue, ms"
DRAIN: Final = "Drain, ms per job"
CPU: Final = "CPU per job in all processes, ms"

Sample = dict[str, float]
"""Costs, by their titles."""


class Queue:
    """An empty server, and the directory in which its callers and workers run."""

    def __init__(self, system: System, stack: ExitStack) -> None:
        self._system = system
        self._stack = stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        check = version_check(system.release) if system.package == "graft" else ""
        (self.directory / "workload.py").write_text(system.source + check)
        self.effects = self.directory / "effects"
        self.effects.touch()
        self._log = self.directory / "worker.log"
        self.address = stack.enter_context(system.open_server(self.directory))

    def _spawn(self, *arguments: str, **pipes: Any) -> subprocess.Popen[str]:
        variables = {"BENCH_SERVER": self.address, "BENCH_CONCURRENCY": str(self._system.concurrency)}
        options = {"cwd": self.directory, "env": os.environ | variables, "text": True, "process_group": 0}
        command = [*python_of(self._system.release), *arguments]
        process = self._stack.enter_context(subprocess.Popen(command, **options, **pipes))
        self._stack.callback(lambda: process.returncode is not None or os.killpg(process.pid, signal.SIGKILL))
        return process

    def start_caller(self) -> subprocess.Popen[str]:
        return self._spawn("-c", "import workload; workload.call()", stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def start_worker(self) -> subprocess.Popen[str]:
        output = self._stack.enter_context(self._log.open("w"))
        return self._spawn(*self._system.worker, stdout=output, stderr=subprocess.STDOUT)

    def count_effects(self) -> int:
        return self.effects.stat().st_size // task_workloads.EFFECT_BYTES

    def wait_until(self, condition: Callable[[], object], worker: subprocess.Popen[str]) -> None:
        """Poll without backoff, which would add to the measured time."""
        deadline = time.monotonic() + DRAIN_SECONDS
        while not condition():
            assert worker.poll() is None, self._log.read_text()
            assert time.monotonic() < deadline, self._log.read_text()
            pause_sync(POLL_SECONDS)


@contextmanager
def open_queue(system: System) -> Iterator[Queue]:
    with ExitStack() as stack:
        yield Queue(system, stack)


def total_cpu_seconds() -> float:
    return sum(map(cpu_seconds, descendants(os.getpid())))


def request(caller: subprocess.Popen[str], *words: object) -> float:
    print(*words, file=caller.stdin, flush=True)
    response = caller.stdout.readline()
    assert response, "the caller has exited"
    return float(response)


def measure(system: System, jobs: int, method: str = "enqueue") -> Sample:
    """Enqueue jobs with `enqueue` or `enqueue_many`, and drain them."""
    with open_queue(system) as queue:
        caller = queue.start_caller()
        # An additional first job opens the caller's connection, and later marks the end of the worker's start-up.
        request(caller, method, 0, 1)
        assert not request(caller, "idle")
        os.sync()
        before = total_cpu_seconds()
        enqueue_seconds = request(caller, method, 1, jobs + 1)
        enqueue_cpu_seconds = total_cpu_seconds() - before

        worker = queue.start_worker()
        queue.wait_until(queue.count_effects, worker)
        before = total_cpu_seconds()
        uncounted = queue.count_effects()
        queue.wait_until(lambda: queue.count_effects() > jobs, worker)
        queue.wait_until(lambda: request(caller, "idle"), worker)
        finished = time.monotonic()
        drain_cpu_seconds = total_cpu_seconds() - before

        numbers, times = zip(*map(str.split, queue.effects.read_text().splitlines()), strict=True)
        assert sorted(map(int, numbers)) == list(range(jobs + 1))
        assert request(caller, "succeeded") == jobs + 1
    return {
        ENQUEUE: 1000 * enqueue_seconds / jobs,
        DRAIN: 1000 * (finished - min(map(float, times))) / jobs,
        CPU: 1000 * (enqueue_cpu_seconds / jobs + drain_cpu_seconds / max(1, jobs + 1 - uncounted)),
    }


def take_turns(samplers: dict[str, Callable[[], Sample]], rounds: int) -> dict[str, Rounds]:
    """Return the costs by their titles, leaving out the systems whose server or release is missing."""
    costs: dict[str, Rounds] = defaultdict(lambda: defaultdict(list))
    skipped: dict[str, str] = {}
    for index in range(rounds):
        for name in in_turn(list(samplers), index):
            show_progress(f"Round {index + 1} of {rounds}: {name}")
            try:
                sample = samplers[name]()
            except pytest.skip.Exception as reason:
                skipped[name] = str(reason)
                continue
            for title, cost in sample.items():
                costs[title][name].append(cost)
    end_progress()
    for name, problem in skipped.items():
        print(f"Skipping {name}: {problem}")
    return {title: dict(by_name) for title, by_name in costs.items()}


def select_installed(names: list[str]) -> list[str]:
    """Return the systems whose package is installed, and print how to get the others."""
    installed = []
    for name in names:
        system = SYSTEMS[name]
        if find_spec(system.package):
            installed.append(name)
        else:
            print(f"Skipping {system.title}: use `nox -s bench`, or install it with `pip install {system.package}`")
    return installed


def print_table(costs: dict[str, Rounds], titles: dict[str, str]) -> None:
    """Print the medians of the systems that have titles, and that were measured."""
    names = [name for name in titles if any(name in rounds for rounds in costs.values())]
    print_header("", *(titles[name] for name in names))
    for title, rounds in costs.items():
        medians = [median(rounds[name]) for name in names]
        if title == DRAIN:
            print_row("Drain, jobs/s", *(f"{1000 / cost:,.0f}" for cost in medians))
        else:
            print_row(title, *(f"{cost:.2f}" for cost in medians))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add_selection(parser, "--systems", SYSTEMS)
    parser.add_argument("--jobs", type=positive, default=1000, help="the number of jobs in a sample")
    parser.add_argument("--rounds", type=positive, default=3, help="the number of samples of each system")
    parser.add_argument("--concurrency", type=positive, help="the jobs that a worker runs at once, in every system")
    options = parser.parse_args()
    prepare_process()
    samplers = {}
    for name in select_installed(options.systems):
        system = SYSTEMS[name]._replace(concurrency=options.concurrency or SYSTEMS[name].concurrency)
        samplers[name] = partial(measure, system, options.jobs)
    print_table(take_turns(samplers, options.rounds), {name: SYSTEMS[name].title for name in samplers})


if __name__ == "__main__":
    main()
