"""Concurrent threads and forks within one step."""

from __future__ import annotations

import os
import threading

import pytest

from graft.plan import DeclaredSecret
from graft.worker.processes import step_processes
from graft.worker.processes.step_processes import StepProcesses
from tests.support.attempts import Bench, value
from tests.support.waiting import until

THREADS, ROUNDS = 8, 5

STEPS = f"""
import multiprocessing, subprocess, sys, threading
from concurrent.futures import ThreadPoolExecutor

def at_once(work):
    barrier = threading.Barrier({THREADS})
    with ThreadPoolExecutor({THREADS}) as pool:
        list(pool.map(lambda number: (barrier.wait(), work(number)), range({THREADS})))

def prints():
    at_once(lambda number: print("x"))

def runs():
    at_once(lambda number: subprocess.run(["true"], stdout=sys.stdout, check=True))

def leaves_a_thread(ctx):
    left = threading.Thread(target=lambda: (left.may_go_on.wait(), ctx.log("late")), name="left", daemon=True)
    left.may_go_on = threading.Event()  # not in this module: one that was just written may be loaded twice
    left.start()

def lets_it_go_on():
    (left,) = (each for each in threading.enumerate() if each.name == "left")
    left.may_go_on.set()
    left.join()

def forks():
    is_over = threading.Event()
    def talk():
        while not is_over.is_set():
            print("parent")
    talking = threading.Thread(target=talk)
    talking.start()
    codes = []
    for _ in range(10):
        fork = multiprocessing.get_context("fork").Process(target=print, args=("child",))
        fork.start()
        fork.join(60)
        codes.append(fork.exitcode)
        if fork.exitcode is None:
            fork.kill()
            break
    is_over.set()
    talking.join()
    return codes
"""


@pytest.fixture
async def bench(bench: Bench) -> Bench:
    (bench.base / "steps.py").write_text(STEPS)
    value(await bench.call("steps:prints"))  # open the shared resources first
    return bench


def open_files() -> int:
    return len(os.listdir("/dev/fd"))


async def test_threads_share_one_log(bench: Bench) -> None:
    (bench.base / "secret").write_text("pssst-1234")
    bench.secrets["S"] = DeclaredSecret("S", "file", "secret")  # read before the log is opened
    before = open_files()
    for _ in range(ROUNDS):
        value(await bench.call("steps:prints"))
    assert open_files() == before
    assert "".join(bench.log()).count("x") == THREADS * (ROUNDS + 1)


async def test_thread_that_outlives_its_step_opens_no_log(bench: Bench) -> None:
    before = open_files()
    value(await bench.call("steps:leaves_a_thread"))
    value(await bench.call("steps:lets_it_go_on"))
    assert open_files() == before


async def test_threads_share_one_pipe(bench: Bench) -> None:
    before = threading.active_count()
    for _ in range(ROUNDS):
        value(await bench.call("steps:runs"))
    await until(lambda: threading.active_count() <= before)


@pytest.mark.release
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
async def test_fork_can_print_while_a_thread_prints(bench: Bench) -> None:
    assert value(await bench.call("steps:forks")) == [0] * 10
    assert bench.log().count("out child") == 10


def test_process_added_during_pruning_is_tracked(monkeypatch: pytest.MonkeyPatch) -> None:
    processes, runs, others = StepProcesses("tag"), step_processes._is_alive, [os.getppid()]

    def another_thread_starts_one(*arguments: object) -> bool:
        if others:
            processes.add(others.pop())
        return runs(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(step_processes, "PRUNE_THRESHOLD", 1)
    monkeypatch.setattr(step_processes, "_is_alive", another_thread_starts_one)
    processes.add(os.getpid())
    processes.add(1)
    assert processes._records.keys() == {os.getpid(), os.getppid(), 1}
