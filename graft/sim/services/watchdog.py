"""A script that runs a server until its own standard input is readable or closed, then removes the server's directory.

The kernel closes that pipe however its other end dies. `PR_SET_PDEATHSIG` would exist only on Linux, be cleared by the
change of user, and leave the files behind.

Usage: watchdog.py DIRECTORY SIGNAL COMMAND...

The command runs as the owner of the directory. The script exits early if the command does.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Any

STOP_SECONDS = 10


def _watch(directory: str, stop_signal: str, *command: str) -> None:
    owner = os.stat(directory)
    user: dict[str, Any] = {}
    if owner.st_uid != os.geteuid():
        user = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": []}
    # A job runner may send these to every process. The parent then exits, which closes the pipe.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    try:
        server = subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL, process_group=0, **user)
        threading.Thread(target=_stop_at_end_of_input, args=(server, int(stop_signal)), daemon=True).start()
        server.wait()
    except OSError as error:
        sys.exit(str(error))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _stop_at_end_of_input(server: subprocess.Popen[bytes], stop_signal: int) -> None:
    os.read(0, 1)
    for number in (stop_signal, signal.SIGKILL):
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(server.pid, number)
            server.wait(STOP_SECONDS)
            return


if __name__ == "__main__":
    _watch(*sys.argv[1:])
