"""Attempts disrupted by Graft, the machine or a service manager count as lost, not failed."""

from __future__ import annotations

import errno
import json
import math
import os
import resource
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from graft.plan.actions import RunAction
from graft.platform import LINUX
from graft.platform.files import SHORTAGE_ERRNOS
from graft.platform.processes import processes
from graft.worker.assignment import Outcome
from graft.worker.processes.open_files import AMPLE_FILES, file_slots
from graft.worker.processes.supervisor_client import SpawnFailed, open_supervisor
from tests.support.attempts import Bench, Pending, everywhere, everywhere_in_ci
from tests.support.waiting import until
from tests.worker.limits import HOUR_MS, HOUR_SECONDS, LONG_SECONDS, advance, with_limits

needs_proc = pytest.mark.skipif(not LINUX, reason="looks into /proc")


async def start_attempt(bench: Bench, command: str, trap: str = "true") -> Pending:
    """Start an attempt and wait until its command is running."""
    pending = bench.start(bench.assign(RunAction(f"{trap}; echo $$ > pid; mv pid runs; {command}")))
    await until((bench.base / "runs").exists)
    return pending


def pid(bench: Bench) -> int:
    return int((bench.base / "runs").read_text())


def supervisor_of(bench: Bench) -> int:
    """Return the PID of the command's parent, which is its supervisor."""
    return int(Path(f"/proc/{pid(bench)}/stat").read_text().rpartition(")")[2].split()[1])


# The supervisor is shared, so one step's request must not affect other steps


@pytest.mark.parametrize(
    ("argv", "env", "cwd", "stage"),
    [
        ([""], {}, "/", "exec"),
        (["a\0b"], {}, "/", "exec"),
        (["true"], {b"A=B": b""}, "/", "exec"),
        (["true"], {b"A\0": b""}, "/", "exec"),
        (["true"], {b"A": b"x" * 9_000_000}, "/", "exec"),
        (["true"], {b"A": b"x" * 3_000_000}, "/", "exec"),
        (["true", *["x"] * 2_000_000], {}, "/", "exec"),
        (["true"], {}, "/nowhere", "cwd"),
        (["true"], {}, "/dev/null", "cwd"),
        (["true"], {}, "a\0b", "cwd"),
        (["true"], {}, "x" * 5000, "cwd"),
        (["x" * 5000], {}, "/", "exec"),
        (["/"], {}, "/", "exec"),
    ],
)
async def test_spawn_failure_does_not_affect_other_processes(
    tmp_path: Path, argv: list[str], env: dict[bytes, bytes], cwd: str, stage: str
) -> None:
    null = os.open(os.devnull, os.O_RDWR)
    async with open_supervisor() as guardians:
        other = await guardians.spawn(["/bin/sh", "-c", "kill -STOP $$; exit 7"], {}, tmp_path, (null, null, null))
        with pytest.raises(SpawnFailed) as failed:
            await guardians.spawn(argv, env, Path(cwd), (null, null, null))
        assert failed.value.stage == stage
        assert failed.value.reason
        assert other.pid is not None
        while other.status is None:  # SIGCONT may arrive before it has stopped
            with suppress(ProcessLookupError):  # exited, but not yet reported
                os.kill(other.pid, signal.SIGCONT)
            with trio.move_on_after(0.05):
                await other.wait()
        assert other.status == 7
    os.close(null)


# Supervisor crashes


@everywhere_in_ci
@needs_proc
async def test_killed_supervisor_loses_its_attempts(bench: Bench) -> None:
    pending = await start_attempt(bench, "sleep 300")
    os.kill(supervisor_of(bench), signal.SIGKILL)
    assert (await pending.wait()).status == "lost"
    assert json.loads((await bench.run("echo again")).value or b"") == "again"


# Termination signals


@everywhere
@needs_proc
@pytest.mark.parametrize(("trap", "supervisor_first"), [("true", True), ("true", False), ("trap 'exit 3' TERM", True)])
@with_limits({"kinds.commands.SIGNAL_DELAY_SECONDS": LONG_SECONDS})
async def test_service_wide_sigterm_loses_the_attempts(bench: Bench, trap: str, supervisor_first: bool) -> None:
    """The command may die from the signal, or trap it and exit with an error."""
    pending = await start_attempt(bench, "while :; do sleep 0.01; done", trap)
    targets = [supervisor_of(bench), pid(bench)]
    for target in targets if supervisor_first else reversed(targets):
        os.kill(target, signal.SIGTERM)
    outcome = await pending.wait()
    assert outcome.status == "lost"
    assert outcome.error is not None
    assert outcome.error.type == "lost_member"
    late = await bench.run("kill -TERM $$")  # started after the signal
    assert (late.status, late.error and late.error.type) == ("failed", "signal.SIGTERM")


@everywhere
async def test_sigterm_to_one_command_fails_its_step(bench: Bench) -> None:
    pending = await start_attempt(bench, "sleep 300")
    os.kill(pid(bench), signal.SIGTERM)
    outcome = await pending.wait()
    assert (outcome.status, outcome.error and outcome.error.type) == ("failed", "signal.SIGTERM")


@needs_proc
async def test_clean_exit_on_service_wide_sigterm_succeeds(bench: Bench) -> None:
    pending = await start_attempt(bench, "while :; do sleep 0.01; done", "trap 'echo saved; exit 0' TERM")
    os.kill(supervisor_of(bench), signal.SIGTERM)
    os.kill(pid(bench), signal.SIGTERM)
    assert json.loads((await pending.wait()).value or b"") == "saved"


# Zombies


def zombies_of(parent: int) -> int:
    rows = {row for row in processes(zombies=True) if row[1] == parent}
    return len(rows) - len({row for row in processes() if row[1] == parent})


@needs_proc
@pytest.mark.parametrize("wipe", ["", "env -i "])
async def test_exited_daemons_are_reaped(bench: Bench, wipe: str) -> None:
    for _ in range(3):
        pending = [
            bench.start(bench.assign(RunAction(f"({wipe}setsid sleep 0.05 &); sleep 0.1"), path=f"step[{index}]"))
            for index in range(10)
        ]
        assert {(await attempt.wait()).status for attempt in pending} == {"succeeded"}
    supervisor = bench.supervisor_pid
    assert supervisor is not None
    await until(lambda: zombies_of(supervisor) == 0)


@needs_proc
async def test_a_daemon_that_ends_while_its_step_runs_is_reaped(bench: Bench) -> None:
    pending = await start_attempt(bench, "sleep 300", "(setsid sh -c 'echo $$ > daemon; kill $$' &)")
    await until(lambda: (bench.base / "daemon").exists() and (bench.base / "daemon").read_text().strip())
    daemon = int((bench.base / "daemon").read_text())
    await until(lambda: not Path(f"/proc/{daemon}").exists())
    pending.cancel()
    assert (await pending.wait()).status == "cancelled"


# Shortages


@pytest.mark.release
async def test_low_file_limit_reduces_concurrency(tmp_path: Path) -> None:
    """Run 60 steps with soft and hard limits of 64 open files."""
    driver = tmp_path / "driver.py"
    driver.write_text(MANY)
    command = [sys.executable, str(driver)]
    limits = lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))  # noqa: E731
    done = await trio.run_process(
        command, capture_stdout=True, preexec_fn=limits, env={**os.environ, "PYTHONPATH": ROOT}
    )
    assert done.stdout.decode() == "['succeeded'] 60\n"


ROOT = str(Path(__file__).parents[2])
MANY = """
import trio
from pathlib import Path
from graft.plan.actions import RunAction
from graft.worker.settings import WorkerSettings
from graft.worker.worker import open_worker
from tests.support.attempts import Bench

async def main():
    async with open_worker(WorkerSettings(log_dir=Path("logs").absolute())) as worker:
        bench = Bench(worker, Path.cwd())
        pending = [bench.start(bench.assign(RunAction("echo hello; sleep 0.2"), path=f"s[{i}]")) for i in range(60)]
        found = {(await each.wait()).status for each in pending}
        logs = [len(list(bench.logs.read("r1", f"s[{i}]"))) for i in range(60)]
        print(sorted(found), sum(logs))

import os, tempfile
os.chdir(tempfile.mkdtemp())
trio.run(main)
"""


@contextmanager
def failing(monkeypatch: pytest.MonkeyPatch, target: Any, name: str, number: int) -> Iterator[list[int]]:
    """Make `target.name` raise `OSError(number)`, and yield a list of its calls."""
    calls: list[int] = []

    def fail(*_: Any, **__: Any) -> Any:
        calls.append(1)
        raise OSError(number, os.strerror(number))

    with monkeypatch.context() as patch:
        patch.setattr(target, name, fail)
        yield calls


@contextmanager
def no_files_for(pid: int | None) -> Iterator[None]:
    """Temporarily prevent the process from opening files."""
    assert pid is not None
    soft, hard = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (5, hard))  # `poll` needs some
    try:
        yield
    finally:
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (soft, hard))


@needs_proc
@pytest.mark.parametrize("stdin", [None, ("const", "x")])
async def test_step_waits_while_the_supervisor_has_too_many_open_files(bench: Bench, stdin: Any) -> None:
    await bench.run("true")
    with no_files_for(bench.supervisor_pid):
        pending = bench.start(bench.assign(RunAction("cat; echo y", stdin=stdin)))
        await until(lambda: any(os.strerror(errno.EMFILE) in line for line in bench.log()))
    assert json.loads((await pending.wait()).value or b"") == ("xy" if stdin else "y")


@pytest.mark.parametrize("number", sorted(SHORTAGE_ERRNOS))
async def test_step_waits_out_a_resource_shortage(bench: Bench, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    await bench.run("true")  # start the supervisor
    with failing(monkeypatch, tempfile, "TemporaryFile", number) as calls:
        pending = bench.start(bench.assign(RunAction("cat", stdin=("const", "x"))))
        await until(lambda: len(calls) >= 2)
    assert json.loads((await pending.wait()).value or b"") == "x"
    assert sum(os.strerror(number) in line for line in bench.log()) == 1


async def test_step_waits_while_the_supervisor_cannot_start(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    with failing(monkeypatch, __import__("subprocess"), "Popen", errno.EAGAIN) as calls:
        pending = bench.start(bench.assign(RunAction("echo x")))
        await until(lambda: len(calls) >= 2)
    assert json.loads((await pending.wait()).value or b"") == "x"


def shortage(outcome: Outcome) -> str:
    assert outcome.status == "lost"
    assert outcome.error is not None
    assert outcome.error.type == "shortage"
    return outcome.error.title


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EACCES, errno.EROFS])
@with_limits({"processes.shortage.IDLE_SECONDS": 0.05})
async def test_unwritable_temporary_directory_is_reported(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    with failing(monkeypatch, tempfile, "TemporaryFile", number):
        title = shortage(await bench.run("cat", stdin="x" * 100_000))
    assert title == f"cannot write the command's input to {tempfile.gettempdir()}: {os.strerror(number)}"


@needs_proc
async def test_timeout_before_spawn_is_a_shortage(bench: Bench, clock: MockClock) -> None:
    await bench.run("true")
    with no_files_for(bench.supervisor_pid):
        pending = bench.start(bench.assign(RunAction("true"), timeout_ms=HOUR_MS))
        await until(bench.log)
        await advance(bench, HOUR_SECONDS)
        outcome = await pending.wait()
    assert shortage(outcome) == f"cannot start a process for the command: {os.strerror(errno.EMFILE)}"


@pytest.mark.parametrize(
    ("limit", "slots"),
    [(8, 1), (64, 8), (AMPLE_FILES - 1, 1351), (AMPLE_FILES, math.inf), (resource.RLIM_INFINITY, math.inf)],
)
def test_slots_are_limited_only_under_a_low_file_limit(
    monkeypatch: pytest.MonkeyPatch, limit: int, slots: float
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert file_slots() == slots
