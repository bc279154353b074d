"""Fixtures that call the CLI entry point in-process. See `test_process.py` for tests that need a subprocess."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import pytest

from graft.cli import main
from tests.support.commands import CommandResult, Graft
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS

SHORT_WAITS = (
    "graft.cli.read_session.FLUSH_TIMEOUT_SECONDS",
    "graft.cli.render.step_output.DRAIN_SECONDS",
    "graft.use_cases.connections.stored_runs.OWNER_TIMEOUT_SECONDS",
)
"""Limits after which a command settles for stale or incomplete output."""


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Disable colour, fix the terminal width and use a temporary working directory."""
    for name in ("NO_COLOR", "FORCE_COLOR", "GRAFT_TRACEBACK", "GRAFT_DATA", "GRAFT_EXECUTOR", "CI", "GITHUB_ACTIONS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("COLUMNS", "100")
    monkeypatch.setenv("LANG", "C.UTF-8")  # as for a subprocess, so that both have the same environment
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True)
def generous_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the limits that a busy machine could exceed. Subprocesses keep the defaults."""
    for name in SHORT_WAITS:
        monkeypatch.setattr(name, DEFAULT_TIMEOUT_SECONDS)


@pytest.fixture
def graft(capsys: pytest.CaptureFixture[str]) -> Graft:
    def call(*argv: str) -> CommandResult:
        capsys.readouterr()
        code = main(argv)
        shown = capsys.readouterr()
        return CommandResult(code, shown.out, shown.err)

    return call


@pytest.fixture
def write(tmp_path: Path) -> Callable[[str, str], Path]:
    def write_file(name: str, text: str) -> Path:
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(dedent(text))
        return path

    return write_file


@pytest.fixture
def downtime(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Return a function that advances this process's system clock by some seconds, between two commands."""

    def advance(seconds: int) -> None:
        time_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + seconds * 10**9)

    return advance


@pytest.fixture
def build_clock(monkeypatch: pytest.MonkeyPatch) -> str:
    """Measure the time limits of a flow's build on a virtual clock, which the forked builder inherits.

    Returns the statement that imports it as `clock`. Time passes only when the flow adds to `clock.now`.
    """
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr("graft_dsl.python.builder.time", clock)
    return "from graft_dsl.python.builder import time as clock"


@pytest.fixture
def closed_port() -> Iterator[str]:
    """Yield an address that refuses connections. It stays bound, so that no other process can listen on it."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"
