"""Processes that share a data directory: ownership, request forwarding and takeover."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import asdict
from trio.testing import MockClock

from graft.api.protocol import Service
from graft.dispatch.run_environments import RunEnvironments
from graft.errors import GraftError
from graft.member.embedded.engine import Embedded
from graft.platform.processes import start_time
from graft.storage.lock import LOCK, DirectoryLock, read_lock_owner
from graft.use_cases.connections import connection
from graft.use_cases.connections.connection import DAEMON_ATTEMPTS, LOG, START_SECONDS, with_detached
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from tests.support.commands import Graft
from tests.support.processes import marked
from tests.support.terminals import Program, graft_process
from tests.support.waiting import until, until_sync

STEPS = """
    graft = 1
    name = "shop"
    take_turns = false
    [params.until]
    type = "string"
    default = "go"
    [nodes.first]
    run = "echo once >> first.txt"
    [nodes.long]
    needs = ["first"]
    run = 'echo begun >> begun.txt; until test -e "$UNTIL"; do sleep 0.05; done; echo ended'
    env = { UNTIL = "${ params.until }" }
    [finally.cleanup]
    run = "echo cleaned >> cleaned.txt"
    [outputs]
    said = "${ default(long.out, 'nothing') }"
"""

UNNEEDED = {
    *("grpclib", "google.protobuf", "trio_asyncio", "h2", "cryptography", "graft.client", "graft.transport"),
    *("graft_dsl.python", "graft.usercode.functions", "graft.worker.kinds.functions", "pickle"),  # Python steps
    *("cronsim", "zoneinfo"),  # schedules
}
"""Modules that a command-only flow does not need. Importing them would cost a tenth of its startup time."""


@pytest.fixture(autouse=True)
def flow(write: Any) -> None:
    write("flow.toml", STEPS)


def lines(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


def test_second_run_is_forwarded_to_owner_and_displayed(tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        with Program("run", "flow.toml", "--id", "two", "--until", "go2", cwd=tmp_path) as second:
            second.see("long")
            assert (tmp_path / ".graft" / "socket").stat().st_mode & 0o777 == 0o600
            owner = read_lock_owner(tmp_path / ".graft" / "lock")
            assert owner is not None
            assert owner.pid == first.pid
            (tmp_path / "go").touch()
            first.see("waiting for other runs in this process: two")
            (tmp_path / "go2").touch()
            assert second.end() == 0
            assert json.loads(second.out) == {"said": "ended"}
            assert "✓ shop succeeded" in second.err
        assert first.end() == 0
        assert json.loads(first.out) == {"said": "ended"}
    assert lines(tmp_path / "begun.txt") == ["begun", "begun"]  # no attempt was lost
    assert not (tmp_path / ".graft" / "socket").exists()


def test_cancel_inspect_and_retry_across_processes(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        assert "◌" not in graft("show", "one").out
        assert "1 of 1024" in graft("status").out
        with Program("events", "one", "-f", cwd=tmp_path) as events:
            code, _, err = graft("cancel", "one")
            assert code == 0
            assert "⊘ shop cancelled" in err
            assert events.end() == 0
            assert "cancelled" in events.out
        assert first.end() == 4
        assert "⊘ shop cancelled" in first.err
    assert lines(tmp_path / "cleaned.txt") == ["cleaned"]
    with Program("run", "flow.toml", "--id", "two", "--until", "go2", cwd=tmp_path) as owner:
        owner.see("long")
        (tmp_path / "go").touch()
        code, out, err = graft("retry", "one")
        assert (code, json.loads(out)) == (0, {"said": "ended"})
        assert "retry one (shop), generation 2" in err
        code, _, err = graft("resume", "two", "--plan")
        assert code == 0
        (tmp_path / "go2").touch()
        assert owner.end() == 0


@pytest.mark.slow
def test_ctrl_c_in_client_cancels_only_its_run(tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        with Program("run", "flow.toml", "--id", "two", cwd=tmp_path) as second:
            second.see("long")
            second.send(signal.SIGINT)
            assert second.end() == 4
        (tmp_path / "go").touch()
        assert first.end() == 0


def test_waiting_command_takes_over_from_dead_owner(graft: Graft, tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        with Program("run", "flow.toml", "--id", "two", "--until", "go2", cwd=tmp_path) as second:
            second.see("long")
            first.send(signal.SIGKILL)
            first.end()
            second.see("run two was interrupted: resuming it")
            (tmp_path / "go2").touch()
            assert second.end() == 0
            assert json.loads(second.out) == {"said": "ended"}
    assert lines(tmp_path / "first.txt") == ["once", "once"]  # once per run: finished steps are not repeated
    (tmp_path / "go").touch()
    assert graft("resume", "one").code == 0


def test_waiting_cancel_takes_over_from_dead_owner(tmp_path: Path, write: Any) -> None:
    """Otherwise the run would stay interrupted with its `finally` step unfinished."""
    cleanup = "echo begun > cleaning.txt; until test -e cleaned; do sleep 0.05; done; echo ended > done.txt"
    write("flow.toml", STEPS.replace('"echo cleaned >> cleaned.txt"', f"'{cleanup}'"))
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        with Program("cancel", "one", cwd=tmp_path) as second:
            until_sync(lambda: (tmp_path / "cleaning.txt").exists())
            second.see("cleanup")
            first.send(signal.SIGKILL)
            first.end()
            second.see("run one was interrupted: resuming it")
            (tmp_path / "cleaned").touch()
            assert second.end() == 0
    assert lines(tmp_path / "done.txt") == ["ended"]


def test_owner_finishes_run_submitted_during_hook(graft: Graft, tmp_path: Path, write: Any) -> None:
    """Exiting right after the hook would interrupt the newly accepted run."""
    hook = "echo begun > hooking.txt; until test -e hooked; do sleep 0.05; done"
    write(
        "told.toml",
        f"""
        graft = 1
        name = "told"
        [nodes.one]
        run = "true"
        [on.success]
        run = "{hook}"
    """,
    )
    with Program("run", "told.toml", cwd=tmp_path) as first:
        until_sync(lambda: (tmp_path / "hooking.txt").exists())
        assert graft_process("run", "flow.toml", "--id", "two", "--detach", cwd=tmp_path)[0] == 0
        (tmp_path / "hooked").touch()
        first.see("waiting for other runs in this process: two")
        (tmp_path / "go").touch()
        assert first.end() == 0
    assert json.loads(graft("runs", "--json").out.splitlines()[0])["status"] == "succeeded"


@pytest.mark.parametrize("moment", ["before_draining", "while_exiting"])
def test_a_run_that_reaches_an_exiting_owner_runs_once(graft, tmp_path, write, monkeypatch, moment):
    write("late.toml", 'nodes.charge = { run = "echo x >> charges", effect = "once" }')
    write("early.toml", 'nodes.first.run = "true"')
    owner, name = (Embedded, "try_drain") if moment == "before_draining" else (connection, "hand_over_workers")
    original, request = getattr(owner, name), RunEnvironments.request
    late = []

    async def start_late_run(*arguments):
        monkeypatch.setattr(owner, name, original)
        requests = []
        monkeypatch.setattr(RunEnvironments, "request", lambda *args: requests.append(args) or request(*args))
        late.append(programs.enter_context(Program("run", "late.toml", "--id", "late", "--detach", cwd=tmp_path)))
        await until(lambda: len(requests) > 1 or not start_time(late[0].pid))  # refused, or accepted
        return await original(*arguments)

    async def detach_early_run(service):
        return (await trio.to_thread.run_sync(partial(graft_process, "run", "early.toml", "--detach", cwd=tmp_path)))[0]

    def status():
        return json.loads(graft("show", "late", "--json").out.splitlines()[0])["status"]

    monkeypatch.setattr(owner, name, start_late_run)
    location = Location(str(tmp_path / ".graft"))
    with ExitStack() as programs:
        assert trio.run(connection.with_service, location, Interrupts(), print, detach_early_run) == 0
        assert late[0].end() == 0
    until_sync(lambda: status() not in ("queued", "running"))
    assert (status(), lines(tmp_path / "charges")) == ("succeeded", ["x"])
    if (daemon := read_lock_owner(tmp_path / ".graft" / LOCK)).closed_at is None:
        os.kill(daemon.pid, signal.SIGTERM)
        until_sync(lambda: not daemon.is_alive())


@pytest.mark.release
def test_ctrl_c_in_waiting_owner_transfers_ownership(tmp_path: Path) -> None:
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        with Program("run", "flow.toml", "--id", "two", "--until", "go2", cwd=tmp_path) as second:
            second.see("long")
            (tmp_path / "go").touch()
            first.see("waiting for other runs")
            first.send(signal.SIGINT)
            assert first.end() == 0  # its own run had succeeded
            second.see("resuming it")
            (tmp_path / "go2").touch()
            assert second.end() == 0


@pytest.mark.slow
def test_detach_starts_daemon_that_exits_when_idle(graft: Graft, tmp_path: Path) -> None:
    marker = f"GRAFT_TEST={os.getpid()}-detach"
    env = dict([marker.split("=")])
    code, out, err = graft_process("run", "flow.toml", "--detach", cwd=tmp_path, env=env)
    assert code == 0
    run_id = out.strip()
    assert run_id.startswith("shop-")
    assert f"`graft show {run_id}`" in err
    until_sync(lambda: (tmp_path / "begun.txt").exists())
    owner = read_lock_owner(tmp_path / ".graft" / "lock")
    assert owner is not None
    assert owner.command == "graft run --detach"
    code, out, _ = graft_process("run", "flow.toml", "--detach", "--json", "--id", "more", cwd=tmp_path, env=env)
    assert (code, json.loads(out)) == (0, {"type": "started", "run": "more"})
    (tmp_path / "go").touch()
    code, out, _ = graft_process("resume", "more", cwd=tmp_path, env=env)  # attaches to the active run
    assert code in (0, 2)
    until_sync(lambda: not marked(marker))
    assert [json.loads(line)["status"] for line in graft("runs", "--json").out.splitlines()] == [
        "succeeded",
        "succeeded",
    ]
    assert not (tmp_path / ".graft" / "socket").exists()


@pytest.mark.slow
def test_repeated_detach_resumes_interrupted_run(graft: Graft, tmp_path: Path) -> None:
    marker = f"GRAFT_TEST={os.getpid()}-detach-again"
    command = ("run", "flow.toml", "--detach", "--id", "one")
    env = dict([marker.split("=")])
    assert graft_process(*command, cwd=tmp_path, env=env)[0] == 0
    until_sync(lambda: (tmp_path / "begun.txt").exists())
    owner = read_lock_owner(tmp_path / ".graft" / "lock")
    assert owner is not None
    os.kill(owner.pid, signal.SIGKILL)
    until_sync(lambda: not owner.is_alive())
    code, out, err = graft_process(*command, cwd=tmp_path, env=env)
    assert (code, out) == (0, "one\n")
    assert "run one was interrupted: resuming it" in err
    (tmp_path / "go").touch()
    code, _, err = graft("resume", "one")
    assert code == 0 or "run one has already finished: succeeded" in err
    code, out, err = graft_process(*command, cwd=tmp_path, env=env)
    assert (code, out) == (0, "one\n")
    assert "nothing was started" in err
    assert "started;" not in err
    until_sync(lambda: not marked(marker))


def test_detach_fails_if_another_host_owns_directory(
    graft: Graft, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command must not keep spawning daemons."""
    monkeypatch.setattr(connection, "START_SECONDS", 0.3)
    data = tmp_path / ".graft"
    data.mkdir()
    lock = DirectoryLock.acquire(data / "lock")
    elsewhere = asdict(lock.owner) | {"host": "elsewhere", "boot": "of another machine"}
    (data / "lock").write_text(json.dumps(elsewhere))
    code, out, err = graft("run", "flow.toml", "--detach")
    lock.release(None)
    assert (code, out) == (1, "")
    assert f".graft is held by process {os.getpid()} on host elsewhere" in err


@pytest.mark.release
def test_detach_fails_if_socket_cannot_be_created(graft: Graft, tmp_path: Path) -> None:
    """Some shared file systems do not support sockets. The command must not keep spawning daemons."""
    (tmp_path / "go").touch()
    assert graft("run", "flow.toml").code == 0
    (tmp_path / ".graft" / "socket").mkdir()
    code, out, err = graft_process("run", "flow.toml", "--detach", cwd=tmp_path)
    assert (code, out) == (1, "")
    assert "other processes cannot reach this one" in err


def test_detach_reports_unusable_directory(graft: Graft, tmp_path: Path) -> None:
    """An inaccessible directory is an ordinary error and must not produce a crash report."""
    code, out, err = graft("run", "flow.toml", "--detach", "--data", "flow.toml/data")
    assert (code, out) == (1, "")
    assert err == "error: cannot use flow.toml/data: Not a directory\n"
    (tmp_path / ".graft").symlink_to(".graft")  # inaccessible even to root, unlike another user's directory
    for command in (("run", "flow.toml", "--detach"), ("status",)):
        code, _, err = graft(*command)
        assert (code, err) == (1, "error: cannot use .graft/socket: Too many levels of symbolic links\n")


@pytest.mark.parametrize("command", [("runs",), ("cancel", "one"), ("run", "flow.toml"), ("status",)])
def test_inaccessible_directory_is_reported(graft: Graft, command: tuple[str, ...]) -> None:
    """An overlong name substitutes for a permission error, because it also fails for root."""
    code, _, err = graft(*command, "--data", "x" * 300)
    assert code == 1
    assert err.startswith(f"error: cannot use {'x' * 300}")
    assert err.endswith(": File name too long\n")


@pytest.mark.release
def test_detach_reports_daemon_startup_failure(tmp_path: Path) -> None:
    (tmp_path / ".graft").mkdir()
    (tmp_path / ".graft" / "something").touch()
    code, out, err = graft_process("run", "flow.toml", "--detach", cwd=tmp_path)
    assert (code, out) == (1, "")
    assert err.startswith("error: could not start a background process for .graft\n") or (
        "is not empty and holds no Graft data" in err
    )


def test_a_directory_with_a_long_path(graft: Graft, tmp_path: Path) -> None:
    data = str(tmp_path / ("d" * 100))
    with Program("run", "flow.toml", "--id", "one", "--data", data, cwd=tmp_path) as first:
        first.see("long")
        code, _, err = graft("cancel", "one", "--data", data)
        assert (code, first.end()) == (0, 4), err


@pytest.mark.release
def test_client_reports_and_waits_for_unresponsive_owner(tmp_path: Path) -> None:
    """On a busy machine, a new owner can take several seconds to respond."""
    with Program("run", "flow.toml", "--id", "one", cwd=tmp_path) as first:
        first.see("long")
        (tmp_path / ".graft" / "socket").unlink()  # simulate an owner that could not create its socket
        with Program("run", "flow.toml", "--id", "two", cwd=tmp_path) as second:
            second.see("which is not responding yet; waiting for it")
            assert f".graft is held by process {first.pid} (" in second.err
            (tmp_path / "go").touch()
            assert first.end() == 0
            assert second.end() == 0


def test_a_plain_run_loads_only_what_it_needs(tmp_path: Path) -> None:
    script = (
        "import sys; from graft.cli import main\n"
        "code = main(['run', 'flow.toml'])\n"
        f"heavy = {UNNEEDED!r}\n"
        "print(code, sorted(heavy & sys.modules.keys()), file=sys.stderr)"
    )
    (tmp_path / "go").touch()
    done = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stderr.splitlines()[-1] == "0 []"


async def test_slow_daemon_startup_does_not_time_out(tmp_path: Path, autojump_clock: MockClock) -> None:
    """On a busy machine, startup can exceed any fixed deadline."""

    async def body(_: Service) -> int:
        raise AssertionError("there is no holder")

    lock = os.open(tmp_path / LOG, os.O_CREAT | os.O_RDWR)
    fcntl.flock(lock, fcntl.LOCK_EX)  # simulate a daemon spawned by another command
    with trio.move_on_after(3 * START_SECONDS) as scope:
        await with_detached(Location(str(tmp_path)), print, body)
    os.close(lock)
    assert scope.cancelled_caught


@pytest.mark.parametrize("deaths", [DAEMON_ATTEMPTS - 1, DAEMON_ATTEMPTS])
async def test_daemon_killed_during_startup_is_respawned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deaths: int
) -> None:
    """Once the attempts are exhausted, the error reports the signal."""
    location = Location(str(tmp_path / ".graft"))
    children, spawn = list[subprocess.Popen[bytes]](), connection.spawn_daemon

    def spawn_and_kill(data: Path, command: str) -> subprocess.Popen[bytes] | None:
        child = spawn(data, command)
        assert child is not None
        children.append(child)
        if len(children) <= deaths:
            child.kill()
        return child

    async def body(_: Service) -> int:
        return 7

    monkeypatch.setattr(connection, "spawn_daemon", spawn_and_kill)
    try:
        if deaths < DAEMON_ATTEMPTS:
            assert await with_detached(location, print, body) == 7
        else:
            with pytest.raises(GraftError, match="it was killed by SIGKILL"):
                await with_detached(location, print, body)
    finally:
        children[-1].kill()
        children[-1].wait()


@pytest.mark.parametrize("count", [4, pytest.param(30, marks=pytest.mark.release)])
@pytest.mark.release
def test_concurrent_detached_runs_all_succeed(graft: Graft, tmp_path: Path, count: int) -> None:
    (tmp_path / "go").touch()
    marker = f"GRAFT_TEST={os.getpid()}-detached-at-once"
    environment = os.environ | dict([marker.split("=")])
    command = [sys.executable, "-m", "graft", "run", "flow.toml", "--detach"]
    started = [
        subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        for _ in range(count)
    ]
    errors = [process.communicate()[1].decode() for process in started]
    assert [process.returncode for process in started] == [0] * count, errors
    until_sync(lambda: not marked(marker))
    statuses = [json.loads(line)["status"] for line in graft("runs", "--json").out.splitlines()]
    assert statuses == ["succeeded"] * count
