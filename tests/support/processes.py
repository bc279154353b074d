"""Process lookup by a marker in the environment or command line."""

from __future__ import annotations

import os
import signal
from collections import deque
from contextlib import suppress
from pathlib import Path

import trio

from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, until, until_sync

EMPTY_SCANS = 3  # consecutive empty scans; a single scan can miss a process during `exec`, when it has no environment


def marked(marker: str) -> dict[int, str]:
    """Return the command lines, by pid, of all non-zombie processes that carry `marker`."""
    processes = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            environment = Path(f"/proc/{name}/environ").read_bytes()
            command = Path(f"/proc/{name}/cmdline").read_bytes()
            state = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()[0]
        except OSError:
            continue
        if marker.encode() in environment + command and state not in (b"Z", b"X") and int(name) != os.getpid():
            processes[int(name)] = command.replace(b"\0", b" ").decode("utf-8", "replace")
    return processes


def kill_marked(marker: str) -> None:
    """Kill the processes that carry `marker`, and wait until they are gone."""

    def kill() -> dict[int, str]:
        for pid in (processes := marked(marker)):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return processes

    until_sync(lambda: not kill())


def state(pid: int) -> str:
    """Return the `ps` state letter of a process, such as `T` for stopped."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]


async def gone(marker: str) -> dict[int, str]:
    """Wait until no process carries `marker`, and return the survivors on timeout.

    For this to prove anything, the processes must otherwise outlive the timeout.
    """
    scans: deque[dict[int, str]] = deque(maxlen=EMPTY_SCANS)

    def is_gone() -> bool:
        scans.append(marked(marker))
        return len(scans) == EMPTY_SCANS and not any(scans)

    with trio.move_on_after(DEFAULT_TIMEOUT_SECONDS):
        await until(is_gone, 2 * DEFAULT_TIMEOUT_SECONDS)
    return max(scans, key=len)
