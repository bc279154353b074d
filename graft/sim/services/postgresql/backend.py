"""The server's side of a proxied connection, and its waits for locks.

A statement that waits for a lock would wait forever in real time, because the task that holds the lock is paused. So
the server is asked who blocks whom, and the waiting task yields. The server's own deadlock detector runs on a real
timer, which would pick a different victim in each replay. Here, the victim is the statement that closes the cycle.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from graft.sim.services.links import CHUNK_BYTES, Link, is_ready
from graft.sim.services.postgresql import messages
from graft.sim.services.postgresql.messages import QUERY_CANCELED, Message
from graft.sim.services.postgresql.state import PostgresqlDatabase

# In real time
CHECK_SECONDS: Final = 0.002  # before the first check for a lock
MAX_CHECK_SECONDS: Final = 0.05
MAX_BLOCKED_SECONDS: Final = 1.0  # for a lock, if the task cannot yield; a real thread may still release it
MAX_STATEMENT_SECONDS: Final = 60

# In virtual time
MIN_WAIT_SECONDS: Final = 0.01
WAIT_GROWTH: Final = 0.25  # of the time so far, for the next wait
MAX_WAIT_SECONDS: Final = 86_400

CRASHED: Final = messages.error(QUERY_CANCELED, "the task has crashed in a simulation")
DEADLOCK: Final = messages.error("40P01", "deadlock detected")
NEVER_UNLOCKED: Final = messages.error("55P03", "the statement waits for a lock that is never released")
TOO_SLOW: Final = messages.error(QUERY_CANCELED, f"the statement takes more than {MAX_STATEMENT_SECONDS} s")


class Backend:
    """A session on the server.

    Attributes:
        key: The process id and secret with which a client may cancel its statements.
        is_waiting: Whether its task has yielded because the current statement waits for a lock.
    """

    def __init__(self, link: Link, database: PostgresqlDatabase) -> None:
        self.key = b""
        self.is_waiting = False
        self._link = link
        self._database = database
        self._socket = link.upstream
        self._buffer = bytearray()
        self._interruption: Message | None = None  # the error to report for the statement that was cancelled

    @property
    def has_unread(self) -> bool:
        return bool(self._buffer)

    def send(self, requests: Iterable[Message]) -> None:
        remaining = memoryview(b"".join(request.encode() for request in requests))
        while remaining:
            try:
                remaining = remaining[self._socket.send(remaining, socket.MSG_DONTWAIT) :]
            except BlockingIOError:
                self._wait_for_server(to_send=True)

    def receive(self) -> Message:
        """Return the next message. Raises `EOFError`."""
        while (message := messages.take_message(self._buffer)) is None:
            self._wait_for_server(to_send=False)
            if not (data := self._socket.recv(CHUNK_BYTES)):
                raise EOFError
            self._buffer += data
        if message.kind == messages.ERROR and self._interruption is not None:
            message = self._interruption if message.sqlstate == QUERY_CANCELED else message
            self._interruption = None
        return message

    def close(self) -> None:
        """End the session, and wait until the server has released its locks."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)
            while is_ready([self._socket], MAX_BLOCKED_SECONDS) and self._socket.recv(CHUNK_BYTES):
                pass

    def catch_up(self) -> None:
        """Wait until a statement that was waiting for a lock has finished, or is known to be waiting still."""
        with suppress(OSError, ValueError):  # its link has closed
            while self.is_waiting and not is_ready([self._socket]) and self._pid not in self._database.lock_waits():
                is_ready([self._socket], CHECK_SECONDS)

    def await_cancellation(self) -> None:
        if self.is_waiting:
            is_ready([self._socket], MAX_STATEMENT_SECONDS)

    @property
    def _pid(self) -> int:
        return int.from_bytes(self.key[:4])

    def _wait_for_server(self, *, to_send: bool) -> None:
        check_seconds = CHECK_SECONDS
        waited_seconds = 0.0
        resumed_at = time.monotonic()
        while not is_ready([self._socket], check_seconds, to_send=to_send):
            real_seconds = time.monotonic() - resumed_at
            waits = self._database.lock_waits() if self.key else {}
            seconds = max(MIN_WAIT_SECONDS, waited_seconds * WAIT_GROWTH)
            if self._interruption is not None or self._pid not in waits:
                check_seconds = min(2 * check_seconds, MAX_CHECK_SECONDS)
                if real_seconds > MAX_STATEMENT_SECONDS and self._interruption is None:
                    self._link.give_up(f"a statement takes more than {MAX_STATEMENT_SECONDS} s", "give it less input")
                    self._interrupt(TOO_SLOW)
            elif self._link.is_dead:
                self._interrupt(CRASHED)
            elif _is_in_cycle(self._pid, waits):
                self._interrupt(DEADLOCK)
            elif waited_seconds > MAX_WAIT_SECONDS:
                self._interrupt(NEVER_UNLOCKED)
            elif self._yield(seconds):
                waited_seconds += seconds
                resumed_at = time.monotonic()
            elif real_seconds > MAX_BLOCKED_SECONDS:
                reason = "it waits for a lock in a blocking call, during which the holder of the lock cannot run"
                self._link.give_up(reason, "use an async driver in an `async` task, or define the task with `def`")
                self._interrupt(NEVER_UNLOCKED)

    def _yield(self, seconds: float) -> bool:
        self.is_waiting = True
        try:
            return self._link.wait(seconds)
        finally:
            self.is_waiting = False

    def _interrupt(self, error: Message) -> None:
        self._interruption = error
        self._database.cancel_statement(self._pid)


def _is_in_cycle(pid: int, waits: Mapping[int, list[int]]) -> bool:
    reached: set[int] = set()
    pending = list(waits[pid])
    while pending:
        if (blocker := pending.pop()) not in reached:
            reached.add(blocker)
            pending += waits.get(blocker, ())
    return pid in reached
