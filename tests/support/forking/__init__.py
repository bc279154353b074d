"""Python processes that are forked from a server that has already imported Graft.

Importing takes most of a short process's time. `forked(command)` instead runs a small client, which hands its
arguments, descriptors, directory and environment to the server, and then exits as the fork does. Graft's own children
take the same route, because the test process and the forks have a `ForkingLauncher`.

A fork is not a new interpreter: it has the server's modules, no controlling terminal, and a parent other than its
caller. Tests about any of these, or about start-up, use `subprocess` directly, or have the marker `unforked`.
`GRAFT_TEST_FORK=0` turns forking off for all tests. So does running outside pytest.

The client starts a new interpreter by itself when it sees that a fork would differ in another way, such as in its user,
its confinement or its copy of Graft.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from graft.platform import launcher
from tests.support.forking import client
from tests.support.forking.forks import ForkedProcess, ForkingLauncher

SCRIPT = Path(sys.executable).with_name("graft")

_directory: Path | None = None


def enable_forking(config) -> None:
    """Fork Python processes for the rest of a pytest session."""
    global _directory
    if _directory is not None or sys.platform != "linux" or os.environ.get(client.FORK_VARIABLE) == "0":
        return
    cleanup = ExitStack()
    config.add_cleanup(cleanup.close)
    _directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="graft-fork-")))
    (_directory / client.LEDGER).touch()
    _start_listener(_directory, cleanup)
    cleanup.callback(setattr, launcher, "current", launcher.current)
    launcher.current = ForkingLauncher(str(_directory))

    script = _directory / "bin" / "graft"
    script.parent.mkdir()
    script.write_text(f'#!/bin/sh\nexec {shlex.join(graft_command())} "$@"\n')
    script.chmod(0o700)


def _start_listener(directory: Path, cleanup: ExitStack) -> None:
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    process = subprocess.Popen(
        [sys.executable, "-IS", Path(__file__).with_name("listener.py"), directory],
        env=variables | {"LC_ALL": "C.UTF-8"},
        cwd="/",
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    cleanup.enter_context(process)
    cleanup.callback(process.terminate)  # Forks of pytest may still hold the pipe.
    assert process.stdout.readline() == b"ready\n", "the fork server failed to start"


def forked(command) -> list[str]:
    """Return a command that runs `python …` or `graft …` in a fork, for a process that is left to finish."""
    return launcher.current.command(*_split(command))


def start_forked(command, **options) -> subprocess.Popen | ForkedProcess:
    """Return a `Popen` of `python …` or `graft …` in a fork, for a process that the test signals or kills."""
    return launcher.current.start(*_split(command), **options)


def _split(command):
    program, *arguments = map(os.fspath, command)
    return (sys.executable, [program, *arguments]) if program == str(SCRIPT) else (program, arguments)


def graft_command() -> list[str]:
    """Return the command line of `graft`, for commands that are left to finish."""
    return forked([SCRIPT])


def graft_script() -> Path:
    """Return the equivalent of `graft_command` for a shell's PATH."""
    return SCRIPT if _directory is None else _directory / "bin" / "graft"


def forked_cpu_seconds() -> float:
    """Return the CPU time of the forks that have exited, which `os.times` does not count."""
    return 0.0 if _directory is None else sum(map(float, (_directory / client.LEDGER).read_bytes().split()))
