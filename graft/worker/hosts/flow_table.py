"""The table of running async flows, which a host shares with its member.

A flow's function may compute for only so long. The host enforces that itself, unless the function is in a call that
holds the GIL, such as a backtracking regular expression. Then nothing else in the host runs, not even to report it. So
the thread of a flow fills a row of shared memory while it runs, which costs an activation no system call or message.

A row does not prove that its flow has frozen the host, because a task may have taken the GIL from it. The kernel's
counters tell the two apart: a thread that waits for the GIL wakes up every few milliseconds to ask for it, and the
thread that holds it does not. Only Linux has these counters.

The host writes the stack of that thread after the rows, from a signal handler that needs no GIL, and then dies of the
signal. Steps can write to the file too, so the member never maps it, and trusts only rows that match its attempts.
"""

from __future__ import annotations

import faulthandler
import mmap
import os
import re
import signal
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from graft.ids import StepKey
from graft.platform.files import anonymous_file
from graft.platform.processes import count_wakeups

ROW: Final = struct.Struct("=qqqqqd")  # the thread, the step's key, the attempt's token and the time limit
ROWS: Final = 256  # a flow that finds none free runs without one
TABLE_BYTES: Final = ROWS * ROW.size
MAX_STACK_BYTES: Final = 64 << 10
STACK_SIGNAL: Final = signal.SIGVTALRM  # programs rarely use it, and it ends a process without a core dump
WITNESS_WAKEUPS: Final = 50  # of the host's main thread, over which the threads are compared
HOLDER_WAKEUPS: Final = 0.1  # as a fraction of those; the GIL's holder may wake up for page faults or I/O

_EMPTY_ROW: Final = bytes(ROW.size)
_FRAME: Final = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)  # as `faulthandler` writes it


# The host's side

_memory: mmap.mmap | None = None
_free_offsets: Final[list[int]] = []  # empty unless this process is a host


def attach(fd: int) -> None:
    """Make the flows of this process use the table in a file that the member has sent."""
    global _memory
    os.set_inheritable(fd, False)
    _memory = mmap.mmap(fd, TABLE_BYTES)
    _free_offsets.extend(range(0, TABLE_BYTES, ROW.size))
    os.lseek(fd, TABLE_BYTES, os.SEEK_SET)
    signal.signal(STACK_SIGNAL, signal.SIG_DFL)
    faulthandler.register(STACK_SIGNAL, fd, all_threads=False, chain=True)


@contextmanager
def running(key: StepKey, token: int, limit_seconds: float) -> Iterator[None]:
    """Record that this thread runs a flow's function for an attempt. Outside a host, do nothing."""
    offset = None
    with suppress(IndexError):
        offset = _free_offsets.pop()
    if offset is None or _memory is None:
        yield
        return
    try:
        ROW.pack_into(_memory, offset, threading.get_native_id(), *key, token, limit_seconds)
        yield
    finally:
        _memory[offset : offset + ROW.size] = _EMPTY_ROW
        _free_offsets.append(offset)


# The member's side


class RunningFlow(NamedTuple):
    """A row of the table."""

    thread_id: int  # the kernel's
    key: StepKey
    token: int
    limit_seconds: float


class FlowTable:
    """The table of one host, whose `file` is for `attach`. Raises OSError."""

    def __init__(self) -> None:
        self.file = anonymous_file("graft-flows")
        self.file.truncate(TABLE_BYTES)
        self._samples: dict[RunningFlow, tuple[int, int]] = {}  # the wakeups of its thread and of the main thread

    def close(self) -> None:
        self.file.close()

    def find_frozen(self, pid: int, frozen_seconds: float) -> RunningFlow | None:
        """Return a flow that has exceeded its time limit while the host was unresponsive, and is not just waiting.

        It takes several calls, a fraction of a second apart, to find one.
        """
        samples = self._samples
        self._samples = {}
        for flow in self._read_rows():
            if frozen_seconds <= flow.limit_seconds:
                continue
            wakeups = count_wakeups(pid, flow.thread_id)
            witness = count_wakeups(pid, pid)
            if wakeups is None or witness is None:
                continue
            earlier_wakeups, earlier_witness = samples.get(flow, (wakeups, witness))
            if witness - earlier_witness < WITNESS_WAKEUPS:
                self._samples[flow] = (earlier_wakeups, earlier_witness)
            elif wakeups - earlier_wakeups <= HOLDER_WAKEUPS * (witness - earlier_witness):
                return flow
        return None

    def _read_rows(self) -> Iterator[RunningFlow]:
        data = os.pread(self.file.fileno(), TABLE_BYTES, 0).ljust(TABLE_BYTES, b"\0")
        for thread_id, run, scope, ordinal, token, limit_seconds in ROW.iter_unpack(data):
            if thread_id > 0:
                yield RunningFlow(thread_id, (run, scope, ordinal), token, limit_seconds)

    def request_stack(self, flow: RunningFlow) -> None:
        """Make the host write the stack of a flow from `find_frozen`, and exit."""
        with suppress(OSError):
            os.kill(flow.thread_id, STACK_SIGNAL)  # given a thread's id, Linux prefers that thread

    def read_stack(self) -> list[tuple[str, int, str]]:
        """Return the file, line and function of each frame that the host has written, outermost first."""
        text = os.pread(self.file.fileno(), MAX_STACK_BYTES, TABLE_BYTES).decode("ascii", "replace")
        return [(_unescape(file), int(line[:9]), _unescape(name)) for file, line, name in _FRAME.findall(text)][::-1]


def _unescape(text: str) -> str:
    """Undo the escapes in which `faulthandler` writes characters beyond ASCII."""
    return re.sub(r"\\x[0-9a-f]{2}|\\u[0-9a-c][0-9a-f]{3}", lambda match: chr(int(match[0][2:], 16)), text)
