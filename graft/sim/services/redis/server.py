"""Private Redis or Valkey servers, which store nothing on disk and listen only on Unix sockets."""

from __future__ import annotations

import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from graft.errors import UsageError
from graft.sim.services.private_servers import private_directory, running_server
from graft.sim.services.redis import launcher

PROGRAMS: Final = ("redis-server", "valkey-server")
INSTALL_HINT: Final = "install Redis 7 or later, or Valkey, as with `apt install redis-server` or `brew install valkey`"
_OPTIONS: Final = (
    *("--port", "0"),
    *("--save", ""),
    *("--appendonly", "no"),
    *("--hz", "100"),  # It checks the timeouts of blocking commands at this rate.
    *("--client-output-buffer-limit", "pubsub", "0", "0", "0"),
    # A listpack keeps the fields in the order of insertion. That of a hash table differs between processes.
    *("--hash-max-listpack-entries", "10000"),
    *("--hash-max-listpack-value", "1000000"),
)


@contextmanager
def provide_server(parent: Path) -> Iterator[str]:
    """Start the launcher of the servers, and yield the path of its socket. Raises `UsageError`."""
    program = next(filter(None, map(shutil.which, PROGRAMS)), None)
    if program is None:
        message = "[sim.services] needs Redis, but neither `redis-server` nor `valkey-server` is on PATH"
        raise UsageError(message, hint=INSTALL_HINT)
    with private_directory(parent, "redis") as directory:
        path = directory / "launcher"
        command = [sys.executable, "-I", "-S", launcher.__file__, str(path), str(Path(program).absolute()), *_OPTIONS]
        with running_server("Redis", command, directory, path.exists, signal.SIGKILL):
            yield str(path)
