"""Graft's launcher as the tests replace it. The fork server imports this too, so that its forks have it."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

from graft.platform.launcher import Launcher
from tests.support.forking import client

EXECUTABLE = sys.executable  # Some tests replace it.


class ForkingLauncher(Launcher):
    """A launcher that forks this interpreter from the servers in `directory`, and starts any other as usual."""

    def __init__(self, directory):
        self._client = [EXECUTABLE, "-IS", client.__file__, directory]

    def command(self, interpreter, arguments):
        return [*self._client, *arguments] if _may_fork(interpreter) else super().command(interpreter, arguments)

    def start(self, interpreter, arguments, **options):
        if _may_fork(interpreter):
            return ForkedProcess(self.command(interpreter, arguments), **options)
        return super().start(interpreter, arguments, **options)


def _may_fork(interpreter):
    return interpreter == EXECUTABLE and os.environ.get(client.FORK_VARIABLE) != "0"


class ForkedProcess:
    """A `subprocess.Popen` of the client, whose `pid` and signals are those of the fork."""

    def __init__(self, command, env=None, pass_fds=(), **options):
        read, write = os.pipe()
        with open(read, "rb") as report:
            with open(write, "wb"):
                env = {**(os.environ if env is None else env), client.PID_VARIABLE: str(write)}
                process = subprocess.Popen(command, env=env, pass_fds=[*pass_fds, write], **options)
            vars(self).update(_client=process, pid=int(report.readline() or process.pid))

    def __getattr__(self, name):
        return getattr(self._client, name)

    def __setattr__(self, name, value):
        setattr(self._client, name, value)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self._client.__exit__(*error)

    def send_signal(self, number):
        if self.poll() is None:
            with suppress(ProcessLookupError):  # The client outlives the fork by a moment.
                os.kill(self.pid, number)

    def terminate(self):
        self.send_signal(signal.SIGTERM)

    def kill(self):
        self.send_signal(signal.SIGKILL)
