"""`graft` commands that are forked from a server that has already imported Graft.

Importing takes most of a short command's time. `graft_command()` instead names a small client, which hands its
arguments, standard streams, directory and environment to the server, and then exits as the command does.

A fork is not a new interpreter: it has the server's hash seed and modules, no controlling terminal, and a parent other
than its caller. Tests about any of these, or about start-up, run `python -m graft`. `GRAFT_TEST_FORK=0` makes all tests
do so, as do programs that run outside pytest.
"""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from tests.support.forking import client

SCRIPT = Path(sys.executable).with_name("graft")


class ForkServer:
    """A server that starts on first use, with the environment that pytest had before any test changed it."""

    def __init__(self, cleanup):
        self._cleanup, self._lock, self._process = cleanup, threading.Lock(), None
        self._variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
        self._directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="graft-fork-")))

    def script(self):
        """Return the path of a `graft` script that runs its commands in the server."""
        with self._lock:
            if self._process is None:
                self._start()
        return self._directory / "bin" / "graft"

    def _start(self):
        address = self._directory / "socket"
        padding = "." * client.MAX_BYTES  # reserves the memory that `server.retitle` overwrites
        self._process = self._cleanup.enter_context(
            subprocess.Popen(
                [sys.executable, "-P", Path(__file__).with_name("server.py"), address, padding],
                env=self._variables | {"LC_ALL": "C.UTF-8", "PADDING": padding},
                cwd="/",
                stdin=subprocess.PIPE,  # the server exits when this closes
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
        )
        self._cleanup.callback(self._process.kill)  # forks of pytest may still hold the pipe
        assert self._process.stdout.readline() == b"ready\n", "the fork server failed to start"
        (self._directory / "bin").mkdir()
        script = self._directory / "bin" / "graft"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(self._client())} "$@"\n')
        script.chmod(0o700)

    def command(self):
        self.script()
        return self._client()

    def _client(self):
        return [sys.executable, "-IS", client.__file__, str(self._directory / "socket"), str(SCRIPT)]


_server: ForkServer | None = None


def enable_forking(config) -> None:
    """Fork commands for the rest of a pytest session."""
    global _server
    if _server is None and sys.platform == "linux" and os.environ.get(client.FORK_VARIABLE) != "0":
        cleanup = ExitStack()
        config.add_cleanup(cleanup.close)
        _server = ForkServer(cleanup)


def graft_command() -> list[str]:
    """Return the command line of `graft`, for commands that are left to finish. See `GraftProcess` for others."""
    return _server.command() if _server else [str(SCRIPT)]


def graft_script() -> Path:
    """Return the equivalent of `graft_command` for a shell's PATH."""
    return _server.script() if _server else SCRIPT


class GraftProcess:
    """A `subprocess.Popen` of `graft ARGUMENTS` in a new session, whose `pid` and signals bypass the client."""

    def __init__(self, arguments, env=None, fork=True, **options):
        if _server is None or not fork:
            self._client = subprocess.Popen([SCRIPT, *arguments], env=env, start_new_session=True, **options)
            self.pid = self._client.pid
            return
        command = [*_server.command(), *arguments]
        read, write = os.pipe()
        with open(read, "rb") as report:
            with open(write, "wb"):
                env = {**(os.environ if env is None else env), client.PID_VARIABLE: str(write)}
                self._client = subprocess.Popen(command, env=env, pass_fds=[write], start_new_session=True, **options)
            self.pid = int(report.readline())

    def __getattr__(self, name):
        return getattr(self._client, name)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self._client.__exit__(*error)

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):  # the client outlives the command by a moment
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)
