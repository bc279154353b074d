"""A script that runs one Redis server for each connection to its socket, until that connection closes.

Each variable in each simulating process needs a whole server, because a task may use SELECT, FLUSHALL and PUBLISH. A
confined process cannot start one that is sure to end with it, and the supervisor does not know how many are needed.

Usage: launcher.py SOCKET COMMAND...

A client receives one line: the path of its server's socket, or the last line that the server printed before it failed.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress
from itertools import count
from pathlib import Path

POLL_SECONDS = 0.002


def _serve(path: str, *command: str) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{path}~")
        listener.listen()
        os.rename(f"{path}~", path)  # Its existence shows that the launcher is ready.
        for number in count():
            arguments = (listener.accept()[0], command, Path(path).with_name(str(number)))
            threading.Thread(target=_run_server, args=arguments, daemon=True).start()


def _run_server(client: socket.socket, command: tuple[str, ...], path: Path) -> None:
    log = path.with_suffix(".log")
    with (
        client,
        log.open("wb") as output,
        subprocess.Popen([*command, "--unixsocket", path], stdout=output, stderr=output) as server,
    ):
        while server.poll() is None and not _is_listening(path):
            time.sleep(POLL_SECONDS)
        reply = bytes(path) if server.poll() is None else log.read_bytes().strip().rpartition(b"\n")[2]
        with suppress(OSError):
            client.sendall(reply + b"\n")
            client.recv(1)
        server.kill()


def _is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


if __name__ == "__main__":
    _serve(*sys.argv[1:])
