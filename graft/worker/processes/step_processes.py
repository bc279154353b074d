"""Termination of the subprocesses of a Python step, which `hooks` records."""

from __future__ import annotations

import contextlib
import os
import signal
import struct
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from graft.platform.processes import TICKS, process_status, processes, start_clock

LEFTOVER_GRACE_SECONDS = 0.5  # between SIGTERM and SIGKILL for processes that a step left behind
KILLED_SECONDS = 5.0  # time for killed processes to exit
MIN_POLL_SECONDS, MAX_POLL_SECONDS = 0.002, 0.05  # polling interval
PRUNE_THRESHOLD = 64  # record count at which exited processes are pruned

_RECORD = struct.Struct("qd")


class ProcessRecord(NamedTuple):
    """A process and the group that it may lead. A PID is never reused while that group exists."""

    pid: int
    seen_at: float  # on `start_clock`; a process that started later has reused the PID


class StepProcesses:
    """The subprocesses of one attempt, created when it starts the first."""

    def __init__(self, tag: str) -> None:
        self.tag = tag
        self.since = time.monotonic()
        self.before_termination: Callable[[float], Awaitable[None]] | None = None  # takes the grace period
        self._owner_pid = os.getpid()
        self._records: dict[int, ProcessRecord] = {}  # by pid: a fork may be recorded by both sides
        self._pipe: tuple[int, int] | None = None  # from forks of this process

    def add(self, pid: int) -> None:
        """Record a process. May be called in a fork of this process, and in any thread."""
        process = ProcessRecord(pid, start_clock())
        if os.getpid() != self._owner_pid:
            with contextlib.suppress(OSError):
                os.write(self._pipe[1] if self._pipe else -1, _RECORD.pack(*process))
            return
        if len(self._records) >= PRUNE_THRESHOLD:
            for record in tuple(self._records.values()):  # other threads may add some meanwhile
                if not _is_alive(record, set()):
                    self._records.pop(record.pid, None)
        self._records[pid] = process

    def expect_fork(self) -> None:
        """Prepare the pipe through which a fork reports PIDs."""
        if os.getpid() == self._owner_pid:
            if self._pipe is None:
                self._pipe = os.pipe()
                for end in self._pipe:
                    os.set_blocking(end, False)
            self._read_forks()

    def _read_forks(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while self._pipe is not None and (data := os.read(self._pipe[0], _RECORD.size * 256)):
                self._records.update((record[0], ProcessRecord(*record)) for record in _RECORD.iter_unpack(data))

    async def terminate(self, grace_seconds: float, is_abandoned: bool) -> int:
        """Send SIGTERM, then SIGKILL after the grace period, and return the number of processes that were running.

        If the step's thread `is_abandoned`, it may still be waiting for them, so they are not reaped.
        """
        if (prepare := self.before_termination) is not None:
            self.before_termination, deadline = None, trio.current_time() + grace_seconds
            await prepare(grace_seconds)
            grace_seconds = max(min(grace_seconds, LEFTOVER_GRACE_SECONDS), deadline - trio.current_time())
        alive = initial = await self._find_alive(is_abandoned)
        for signum, seconds in ((signal.SIGTERM, grace_seconds), (signal.SIGKILL, KILLED_SECONDS)):
            for record in alive:
                _signal(record, signum)
            deadline, delay = trio.current_time() + seconds, MIN_POLL_SECONDS
            while alive and trio.current_time() < deadline:
                await trio.sleep(delay)
                delay = min(delay * 2, MAX_POLL_SECONDS)
                alive = await self._find_alive(is_abandoned)
        self.close()
        return len(initial)

    def close(self) -> None:
        for end in self._pipe or ():
            os.close(end)
        self._pipe = None

    async def _find_alive(self, is_abandoned: bool) -> list[ProcessRecord]:
        self._read_forks()  # an exited fork has already reported its children
        groups: set[int] = set()  # groups with a live process; needed only if a leader is a zombie
        records = tuple(self._records.values())  # a thread may be about to add one
        states = {record.pid: _state(record) for record in records}
        zombies = [pid for pid, state in states.items() if state == "Z"]
        # A process that exits after this one reading is reaped by the next call.
        running = {pid for pid, state in states.items() if state == "R"}
        if zombies and is_abandoned:
            groups = {group for _, _, group in await trio.to_thread.run_sync(processes)}
        elif zombies:
            running |= _reap(zombies)
        return [record for record in records if record.pid in running or _is_alive(record, groups)]


def _state(process: ProcessRecord) -> str:
    """Return "R" for a running process, "Z" for a zombie, "" if it is gone, or "?" if its PID was reused."""
    try:
        os.kill(process.pid, 0)  # cheaper than a failing lookup
    except OSError:
        return ""
    if (status := process_status(process.pid)) is None:
        return ""
    is_zombie, started = status
    return "?" if started / TICKS > process.seen_at else "Z" if is_zombie else "R"


def _is_alive(process: ProcessRecord, groups: set[int]) -> bool:
    """Return whether a process or its group is alive. For a zombie, consult the live `groups`."""
    state = _state(process)
    if state in ("", "Z"):
        return process.pid in groups if state else _exists(process.pid)
    return state != "?"


def _exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except ProcessLookupError, PermissionError:
        return False
    return True


def _reap(pids: list[int]) -> set[int]:
    """Reap zombies, and return those that still have threads: a process is shown in the state of its main thread."""
    running = set()
    for pid in pids:
        with contextlib.suppress(ChildProcessError):  # the child of a fork, which reaps it
            if os.waitpid(pid, os.WNOHANG)[0] == 0:
                running.add(pid)
    return running


def _signal(process: ProcessRecord, signum: int) -> None:
    send = os.killpg if _exists(process.pid) else os.kill
    with contextlib.suppress(ProcessLookupError, PermissionError):
        send(process.pid, signum)
        send(process.pid, signal.SIGCONT)  # a stopped process does not react to SIGTERM
