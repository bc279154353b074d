"""End-to-end tests of apps: in the test's own process, or in programs that are written to a directory."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from textwrap import dedent

import graft
from graft.storage.lock import LOCK, read_lock_owner
from graft.use_cases.connections.data_directory import has_owner
from tests.support.forking import forked
from tests.support.terminals import Program, environment, graft_process
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until_sync


def owner_of(data):
    """Return the pid of the process that owns a data directory, or None."""
    return read_lock_owner(Path(data, LOCK)).pid if has_owner(str(data)) else None


def kill_owner(data):
    """Kill the daemon or engine that owns a data directory, and return its pid."""
    pid = owner_of(data)
    if pid is not None:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        until_sync(lambda: owner_of(data) != pid)
    return pid


def release_directory(data):
    """End the processes that this one has started for a data directory."""
    graft.shutdown()
    kill_owner(data)


class Project:
    """A directory with the modules of an app, and the processes that a test runs in it. Its runs are in `.graft`."""

    def __init__(self, directory):
        self.directory = directory
        self.data = directory / ".graft"
        self._processes = ExitStack()

    def write(self, name, text):
        """Write a file, and delete its bytecode so that an edit within the same second applies."""
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(dedent(text))
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*"):
            cached.unlink()

    def read(self, name):
        """Return the text of a file, or an empty string if it does not exist yet."""
        path = self.directory / name
        return path.read_text() if path.exists() else ""

    def graft(self, *args, **variables):
        """Run a command, and return its exit code, standard output and standard error."""
        return graft_process(*args, cwd=self.directory, env=variables)

    def start(self, *args, **variables):
        """Start a command, and return its `Program`."""
        return self._processes.enter_context(Program(*args, cwd=self.directory, env=variables))

    def worker(self, *args, **variables):
        """Start `graft worker ARGS`, and return its `Program` once it has registered."""
        worker = self.start("worker", *args, **variables)
        worker.see("working for")
        return worker

    def python(self, code, *, timeout=2 * DEFAULT_TIMEOUT_SECONDS, **variables):
        """Run a program that must succeed, and return its `CompletedProcess`."""
        done = subprocess.run(
            forked([sys.executable, "-c", dedent(code)]),
            cwd=self.directory,
            env=environment(**variables),
            capture_output=True,
            text=True,
            timeout=timeout,
        )
        assert done.returncode == 0, done.stderr
        return done

    @contextmanager
    def ending(self, pid):
        """Kill a process that one of the test's programs has started, when the block exits."""
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def close(self):
        self._processes.close()
        release_directory(self.data)
