"""Server processes that have a private directory, and do not outlive the process that started them."""

from __future__ import annotations

import os
import pwd
import signal
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from graft.errors import UsageError
from graft.sim.services import watchdog

START_SECONDS: Final = 120
POLL_SECONDS: Final = 0.01
MAX_PARENT_BYTES: Final = 50  # the path of a Unix socket has at most 103
LOG_LINES: Final = 5


@contextmanager
def private_directory(parent: Path, kind: str, *, refuses_root: bool = False) -> Iterator[Path]:
    """Provide a directory for a server's data and socket. It is in /tmp if `parent` is unsuitable.

    If the server `refuses_root` and this process is root, the directory belongs to the user `nobody`.
    """
    changes_user = refuses_root and os.geteuid() == 0
    is_plain = len(bytes(parent)) <= MAX_PARENT_BYTES and "," not in str(parent)  # libpq splits hosts at commas
    if not is_plain or (changes_user and not is_public(parent)):
        parent = Path("/tmp")
    with tempfile.TemporaryDirectory(prefix=f"graft-{kind}-", dir=parent, ignore_cleanup_errors=True) as directory:
        if changes_user:
            try:
                nobody = pwd.getpwnam("nobody")
                os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            except (KeyError, OSError) as error:
                message = f"{kind} does not run as root, and the user `nobody` is not available: {error}"
                raise UsageError(message, hint="run the simulation as another user") from None
        yield Path(directory)


def is_public(directory: Path) -> bool:
    """Return whether every user can reach the files in a directory."""
    directory = directory.resolve()
    return all(path.stat().st_mode & stat.S_IXOTH for path in (directory, *directory.parents))


@contextmanager
def running_server(
    name: str, command: Sequence[str], directory: Path, is_ready: Callable[[], bool], stop_signal: signal.Signals
) -> Iterator[None]:
    """Run a server in its `private_directory`, as the owner of that. Raises `UsageError` if it does not start.

    The server gets `stop_signal` when the block ends or this process dies. Its directory is then removed.
    """
    launcher = [sys.executable, "-I", "-S", watchdog.__file__, str(directory), str(int(stop_signal)), *command]
    variables = {name: value for name, value in os.environ.items() if name in ("PATH", "LD_LIBRARY_PATH")}
    with (
        tempfile.TemporaryFile("a+", errors="replace", dir=directory) as log,
        # In its own session, the watchdog survives a signal to this process group.
        subprocess.Popen(
            launcher, stdin=subprocess.PIPE, stdout=log, stderr=log, env=variables, start_new_session=True, bufsize=0
        ) as process,
    ):
        try:
            deadline = time.monotonic() + START_SECONDS
            while not is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    output = "\n".join(log.read().splitlines()[-LOG_LINES:])
                    raise UsageError(f"the private {name} server did not start", hint=output or None)
                time.sleep(POLL_SECONDS)
            yield
        finally:
            # Closing the pipe would not be enough while a forked process holds it.
            process.communicate(b"\n")
