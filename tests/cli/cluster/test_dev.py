"""Components of `graft dev` and its environment file. docs/operate/deploy.md is the end-to-end test."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from graft.api.membership import ClusterStatus
from graft.errors import UsageError
from graft.security.tls import TlsFiles
from graft.use_cases.cluster.dev_cluster import (
    DevLayout,
    MemberProcess,
    find_leader,
    load_layout,
    take_lock,
    write_environment,
    write_leader_pid,
)
from graft.use_cases.cluster.server_process import log_forced_stop
from tests.support.background import background_server
from tests.support.commands import Graft
from tests.support.terminals import Terminal
from tests.support.waiting import until_sync

PLAN = DevLayout(("a", "b"), (7001, 7002))
FILES = TlsFiles(Path("c/operator.crt"), Path("c/operator.key"), Path("c/ca.crt"))
STATUS = ClusterStatus("dev-1", "a", "leader", "a", 3, 10, 20, 19, 18, 255, 1, 2048, 1 << 34, True, "0.1", 4)
FOLLOWS = evolve(STATUS, member="b", role="follower")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with background_server(tmp_path_factory.mktemp("server")) as address:
        yield address


def test_layout_persists_across_starts(tmp_path: Path) -> None:
    made = load_layout(tmp_path / "d", 3)
    assert made.names == ("a", "b", "c")
    assert len(set(made.ports)) == 3
    assert load_layout(tmp_path / "d", 3) == made
    with pytest.raises(UsageError, match="has a cluster of 3 members, not 5"):
        load_layout(tmp_path / "d", 5)


def test_negative_restart_delay_is_rejected(graft: Graft) -> None:
    result = graft("dev", "--restart=-5")
    assert (result.code, result.err.splitlines()[0]) == (2, "error: --restart '-5': must not be negative")


def test_second_instance_leaves_directory_untouched(tmp_path: Path, graft: Graft) -> None:
    load_layout(tmp_path / "d", 3)
    lock = take_lock(tmp_path / "d")
    result = graft("dev", "--data", str(tmp_path / "d"))
    lock.release(None)
    assert result.code == 1
    assert f"{tmp_path / 'd'} is held by process {os.getpid()} (" in result.err
    assert not (tmp_path / "d" / "certs").exists()


def test_environment_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file adds `graft` to the shell's PATH if missing, regardless of the PATH of `graft dev`."""
    program = tmp_path / "it's here" / "bin" / "graft"
    program.parent.mkdir(parents=True)
    program.write_text('#!/bin/sh\necho "$GRAFT_SERVER"\n')
    program.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(program.with_name("python")))
    outside = os.environ["PATH"]
    inside = f"{program.parent}:{outside}"
    for path_of_dev in (outside, inside):
        monkeypatch.setenv("PATH", path_of_dev)
        path = write_environment(tmp_path, PLAN, FILES)
        shell = ["sh", "-c", f". '{path}'; graft; echo \"$PATH\""]
        for path_of_shell in (outside, inside):
            output = subprocess.check_output(shell, text=True, env={"PATH": path_of_shell})
            assert output == f"127.0.0.1:7001,127.0.0.1:7002\n{inside}\n"


def test_leader_with_highest_term_wins() -> None:
    deposed = MemberProcess("a", "127.0.0.1:7001", 11, status=STATUS)
    leads = MemberProcess("b", "127.0.0.1:7002", 12, status=evolve(STATUS, member="b", term=4))
    assert find_leader([deposed, leads]) is leads
    assert find_leader([deposed, MemberProcess("b", "", 12, status=FOLLOWS)]) is deposed
    died = MemberProcess("b", "127.0.0.1:7002", None, status=leads.status)  # retains its last status
    assert find_leader([deposed, died]) is deposed
    assert find_leader([died, MemberProcess("a", "", 11)]) is None


def test_leader_pid_file_exists_while_leader_is_alive(tmp_path: Path) -> None:
    path = tmp_path / "leader.pid"
    process = MemberProcess("a", "127.0.0.1:7001", 11, status=STATUS)
    write_leader_pid([process], tmp_path)
    assert path.read_text() == "11\n"
    process.pid = 12
    write_leader_pid([process], tmp_path)
    assert path.read_text() == "12\n"
    process.status = None  # the status request timed out
    write_leader_pid([process], tmp_path)
    assert path.read_text() == "12\n"
    process.pid = None
    write_leader_pid([process], tmp_path)
    write_leader_pid([process], tmp_path)
    assert not path.exists()


def test_hints_omit_options_set_in_environment(
    graft: Graft, write: Any, server: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("GRAFT_TLS_CA", "GRAFT_TLS_CERT", "GRAFT_TLS_KEY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("GRAFT_SERVER", server)
    write("bad.toml", 'graft = 1\nname = "bad"\n[nodes.a]\nrun = "exit 1"\n')
    result = graft("run", "bad.toml", "--id", "bad-1")
    assert result.code == 1
    assert "graft retry bad-1 " in result.err
    assert "--server" not in result.err
    assert f"--server {server}" in graft("run", "bad.toml", "--id", "bad-2", "--server", server).err


@pytest.mark.release
def test_piped_output_is_flushed(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    child = subprocess.Popen(
        [sys.executable, "-m", "graft", "dev", "--members", "1"],
        cwd=tmp_path,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    try:
        assert child.stdout is not None
        assert child.stdout.readline().startswith("in another terminal:  . ")
        child.send_signal(signal.SIGINT)
        assert child.wait(60) == 0
    finally:
        child.kill()
        child.communicate()


@contextmanager
def running_dev(directory: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    child = subprocess.Popen(
        [sys.executable, "-P", "-m", "graft", "dev", "--members", "1", *arguments],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        yield child
        child.send_signal(signal.SIGINT)
        assert child.wait(60) == 0
    finally:
        child.kill()
        child.communicate()


def line_with(text: str, child: subprocess.Popen[str]) -> str:
    assert child.stdout is not None
    return next(line for line in child.stdout if text in line)


@pytest.mark.release
def test_working_directory_does_not_shadow_stdlib(tmp_path: Path) -> None:
    (tmp_path / "random.py").write_text("raise SystemExit(3)\n")
    with running_dev(tmp_path) as child:
        assert line_with(", leader", child).startswith("a: pid ")
        leader = tmp_path / ".graft-dev" / "leader.pid"
        until_sync(leader.exists)
    assert not leader.exists()
    log = (tmp_path / ".graft-dev" / "a.log").read_text()
    assert "stopping" in log  # on a busy machine, `graft dev` cuts the drain short
    assert "lost" not in log


def test_environment_secrets_are_available_to_members(
    tmp_path: Path, write: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DEPOT_TOKEN", "tok-4711-abc")
    write(
        "flow.toml",
        """
        [secrets]
        TOKEN = { env = "DEPOT_TOKEN" }
        [nodes.push]
        run = 'echo "${#TOKEN}"'
        env = { TOKEN = "${ secrets.TOKEN }" }
        [outputs]
        length = "${ push.out }"
        """,
    )
    with running_dev(tmp_path) as child:
        line_with(", leader", child)
        command = f". .graft-dev/env; {sys.executable} -m graft run flow.toml"
        result = subprocess.run(["sh", "-c", command], cwd=tmp_path, capture_output=True, text=True)
    assert (result.stdout, result.returncode) == ('{"length": "12"}\n', 0), result.stderr


@pytest.mark.release
def test_member_exit_message_includes_log_path(tmp_path: Path) -> None:
    (tmp_path / ".graft-dev" / "a").mkdir(parents=True)
    (tmp_path / ".graft-dev" / "a" / "format").mkdir()
    with running_dev(tmp_path) as child:
        line = line_with("exited", child)
        assert line.startswith("a exited (exit code 1; see .graft-dev/a.log); restarting in ")


@pytest.mark.release
def test_directory_name_is_not_parsed_as_markup(tmp_path: Path) -> None:
    with Terminal("dev", "--members", "1", "--data", "[/slug]", cwd=tmp_path) as terminal:
        terminal.see("graft dev in [/slug]")
        terminal.press("\x03")
        assert terminal.end() == 0


@pytest.mark.release
def test_pid_file_write_failure_is_not_fatal(tmp_path: Path) -> None:
    """A full disk must not stop the cluster just because `leader.pid` cannot be written."""
    (tmp_path / ".graft-dev" / "leader.pid.new").mkdir(parents=True)
    with running_dev(tmp_path) as child:
        assert line_with(", leader", child).startswith("a: pid ")


def test_forced_stop_warns_only_if_steps_were_abandoned(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    log_forced_stop(0)
    log_forced_stop(2)
    assert [record.levelname for record in caplog.records] == ["INFO", "WARNING"]
    assert "2 steps were abandoned" in caplog.text
