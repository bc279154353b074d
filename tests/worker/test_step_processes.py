"""Cleanup of subprocesses started by Python steps."""

from __future__ import annotations

import os
import signal
import sys
import uuid
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from graft.plan.actions import PythonAction
from graft.worker.hosts.pool import HostedWorker
from graft.worker.processes.step_processes import StepProcesses
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, Pending, const, everywhere, everywhere_in_ci, for_release, value
from tests.support.processes import gone, marked
from tests.support.waiting import never, pause, until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, LONG_SECONDS, advance, with_limits

pytestmark = [
    pytest.mark.skipif(not sys.platform.startswith("linux"), reason="looks into /proc"),
    pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning"),
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),
]

STEPS = r"""
import concurrent.futures, multiprocessing, os, pathlib, subprocess, sys, threading, time

def sleep(marker):
    os.environ["MARKER"] = marker  # for a fork, whose environment is not seen from outside
    time.sleep(300)

def popen(marker):
    subprocess.Popen(["sleep", "300", ], env={**os.environ, "MARKER": marker})

def popen_without_environment(marker):
    subprocess.Popen(["sh", "-c", f"sleep 300; : {marker}"], env={})

def wiped(marker):
    subprocess.Popen(["env", "-i", "/bin/sh", "-c", f"sleep 300; : {marker}"])

def background(marker):
    subprocess.run(f"sh -c 'sleep 300; : {marker}' & true", shell=True, check=True)

def system(marker):
    assert os.system(f"MARKER={marker} setsid sleep 300 & exit 3") == 3 << 8

def daemon(marker):
    subprocess.run(["setsid", "-f", "sh", "-c", f"sleep 300; : {marker}"], check=True)

def leader(marker):
    subprocess.Popen(["sh", "-c", f"sleep 300; : {marker}"], preexec_fn=os.setsid)

def group(marker):
    subprocess.Popen(["sh", "-c", f"sleep 300; : {marker}"], process_group=0)

def spawned(marker):
    os.posix_spawn("/bin/sh", ["sh", "-c", f"sleep 300; : {marker}"], os.environ)

def in_a_thread(marker):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(popen, marker).result()

def stubborn(marker):
    child = subprocess.Popen(["sh", "-c", f"trap '' TERM; echo; while :; do sleep 0.05; done; : {marker}"], stdout=-1)
    child.stdout.readline()

async def on_the_loop(marker):
    popen(marker)

def fails(marker):
    popen(marker)
    raise ValueError("no")

def waits(marker, base):
    popen(marker)
    child = subprocess.Popen(["sh", "-c", f"sleep 300; : {marker}"])
    pathlib.Path(base, "ready").touch()
    child.wait()
    for _ in range(100):
        subprocess.run(["touch", str(pathlib.Path(base, "late"))])

def forks(base, how):
    pids = []
    def note():
        with open(os.path.join(base, "pids"), "a") as file:
            file.write(f"{os.getpid()}\n")
        time.sleep(300)
    if how == "fork":
        if os.fork() == 0:
            if os.fork() == 0:
                os.setsid()
                note()
            os._exit(0)
    else:
        multiprocessing.get_context("fork").Process(target=note).start()
    while not os.path.exists(os.path.join(base, "pids")):
        time.sleep(0.01)

def leaves_a_fork(how):
    made = getattr(os, how)()
    pid = made[0] if how == "forkpty" else made
    if pid == 0:
        time.sleep(300)
    return pid

def leaves_a_thread_in_a_fork():
    import ctypes, threading
    pid = os.fork()
    if pid == 0:
        threading.Thread(target=time.sleep, args=(300,)).start()
        ctypes.CDLL(None).pthread_exit(0)
    while pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z":
        time.sleep(0.01)
    return pid

def pool(base):
    with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as workers:
        return list(workers.map(abs, [-1, -2]))

def told(base):
    pathlib.Path(base, "ready").touch()
    subprocess.run(["sh", "-c", f"echo $$ > {base}/pid; mv {base}/pid {base}/runs; exec sleep 300"], check=True)

def told_in_own_words(base):
    try:
        told(base)
    except subprocess.CalledProcessError:
        raise RuntimeError("the build failed") from None

def quick():
    subprocess.run(["true"], check=True)

def nothing():
    pass
"""


@pytest.fixture
def marker() -> str:
    return f"marker-{uuid.uuid4().hex}"


@pytest.fixture
async def bench(bench: Bench) -> Bench:
    (bench.base / "steps.py").write_text(STEPS)
    return bench


def start(bench: Bench, name: str, timeout_ms: int | None = None, **arguments: Any) -> Pending:
    return bench.start(bench.assign(PythonAction(f"steps:{name}", const(arguments)), timeout_ms=timeout_ms))


LEFT = ["popen", "popen_without_environment", "wiped", "background", "leader", "group", "spawned", "in_a_thread"]


@everywhere_in_ci
async def test_leftover_processes_are_terminated(bench: Bench, marker: str) -> None:
    for name in [*LEFT, "on_the_loop", "stubborn"]:
        value(await start(bench, name, marker=marker).wait())
        assert marked(marker) == {}, name
    assert bench.log() == ["graft terminated a process that the step left running"] * 10
    outcome = await start(bench, "fails", marker=marker).wait()
    assert outcome.error is not None
    assert outcome.error.type == "python.ValueError"
    assert marked(marker) == {}


@everywhere
async def test_daemons_are_eventually_terminated(bench: Bench, marker: str) -> None:
    for name in ("daemon", "system"):
        value(await start(bench, name, marker=marker).wait())
        assert await gone(marker) == {}, name


@everywhere
@pytest.mark.parametrize("timeout_ms", [None, HOUR_MS])
async def test_a_step_that_is_stopped_leaves_nothing_and_starts_nothing(
    bench: Bench, clock: MockClock, marker: str, timeout_ms: int | None
) -> None:
    """The step's thread keeps running, but can no longer spawn processes."""
    pending = start(bench, "waits", timeout_ms, marker=marker, base=str(bench.base))
    await until((bench.base / "ready").exists)
    if timeout_ms is None:
        pending.cancel()
    else:
        await advance(bench, HOUR_SECONDS)
    assert (await pending.wait()).status == ("cancelled" if timeout_ms is None else "timed_out")
    assert marked(marker) == {}
    await never((bench.base / "late").exists, 0.1)


def alive(bench: Bench) -> list[int]:
    pids = map(int, (bench.base / "pids").read_text().split())
    return [pid for pid in pids if os.path.exists(f"/proc/{pid}/cwd") and os.access(f"/proc/{pid}/exe", os.F_OK)]


@everywhere
async def test_forks_end_with_the_step(bench: Bench) -> None:
    for how in ("fork", "multiprocessing"):
        value(await start(bench, "forks", base=str(bench.base), how=how).wait())
        assert alive(bench) == []
        (bench.base / "pids").unlink()


@pytest.mark.parametrize("how", ["fork", "forkpty"])
async def test_a_fork_that_has_not_run_yet_ends_with_the_step(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    """On a busy machine, the child may not record its PID until the step has finished."""
    home, add = os.getpid(), StepProcesses.add

    def add_too_late(processes: StepProcesses, pid: int) -> None:
        if os.getpid() != home:
            signal.pause()
        add(processes, pid)

    monkeypatch.setattr(StepProcesses, "add", add_too_late)
    pid = int(value(await start(bench, "leaves_a_fork", how=how).wait()))
    with pytest.raises(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


async def test_a_fork_ends_with_the_step_although_its_main_thread_has_exited(bench):
    """Linux shows such a process as a zombie. So it does any process whose other threads are slow to exit."""
    pid = int(value(await start(bench, "leaves_a_thread_in_a_fork").wait()))
    with pytest.raises(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


@everywhere
async def test_pools_work(bench: Bench) -> None:
    for _ in range(2):
        assert value(await start(bench, "pool", base=str(bench.base)).wait()) == [1, 2]


async def test_concurrent_steps_terminate_only_their_own_processes(bench: Bench, marker: str) -> None:
    other = start(bench, "waits", marker=marker, base=str(bench.base))
    await until((bench.base / "ready").exists)
    value(await start(bench, "popen", marker=marker + "-b").wait())
    value(await start(bench, "daemon", marker=marker + "-b").wait())
    assert await gone(marker + "-b") == {}
    assert len(marked(marker)) >= 2
    other.cancel()
    await other.wait()


async def test_closing_the_worker_terminates_subprocesses(tmp_path: Any, marker: str) -> None:
    (tmp_path / "steps.py").write_text(STEPS)
    async with open_worker(WorkerSettings(log_dir=tmp_path, stop_grace_ms=300)) as worker:
        start(Bench(worker, tmp_path), "waits", marker=marker, base=str(tmp_path))
        await until((tmp_path / "ready").exists)
    assert marked(marker) == {}


DRIVER = """
import sys, trio
from pathlib import Path
from graft.plan.actions import PythonAction
from graft.worker.worker import open_worker
from tests.support.attempts import Bench, const

async def main():
    async with open_worker() as worker:
        bench = Bench(worker, Path.cwd())
        bench.start(bench.assign(PythonAction("steps:waits", const({"marker": sys.argv[1], "base": "."}))))
        await trio.sleep_forever()

trio.run(main)
"""


async def test_sigkill_of_graft_terminates_subprocesses(tmp_path: Any, marker: str) -> None:
    (tmp_path / "steps.py").write_text(STEPS)
    environment = os.environ | {"MARKER": marker, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    driver = await trio.lowlevel.open_process([sys.executable, "-c", DRIVER, marker], cwd=tmp_path, env=environment)
    try:
        await until((tmp_path / "ready").exists)
        await until(lambda: any("supervisor" in line for line in marked(marker).values()))
    finally:
        driver.kill()
        await driver.wait()
    assert await gone(marker) == {}


# Service-wide SIGTERM


@everywhere_in_ci
@pytest.mark.parametrize(
    ("name", "child_first"),
    [("told", False), ("told_in_own_words", True), *for_release(("told", True), ("told_in_own_words", False))],
)
@with_limits({"kinds.functions.SIGNAL_DELAY_SECONDS": LONG_SECONDS})
async def test_service_wide_sigterm_loses_the_attempt(bench: Bench, name: str, child_first: bool) -> None:
    """On a busy machine, the signals may arrive in either order and with a delay."""
    await bench.run("true")  # start the supervisor
    pending = start(bench, name, base=str(bench.base))
    await until((bench.base / "runs").exists)
    child = int((bench.base / "runs").read_text())
    ours = bench.worker.host_pids[0] if isinstance(bench.worker, HostedWorker) else bench.supervisor_pid
    assert ours is not None
    for pid in (child, ours) if child_first else (ours, child):
        os.kill(pid, signal.SIGTERM)
        await pause(0.05)
    outcome = await pending.wait()
    assert (outcome.status, outcome.error and outcome.error.type) == ("lost", "lost_member")


@everywhere
async def test_sigterm_to_only_the_subprocess_fails_the_step(bench: Bench) -> None:
    pending = start(bench, "told", base=str(bench.base))
    await until((bench.base / "runs").exists)
    os.kill(int((bench.base / "runs").read_text()), signal.SIGTERM)
    outcome = await pending.wait()
    assert (outcome.status, outcome.error and outcome.error.type) == ("failed", "python.CalledProcessError")
