"""The parent's side of one child: its process, its socket and its current attempt."""

from __future__ import annotations

import math
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from graft.apps.children.messages import FROM_CHILD, READ_BYTES, ChildMessage, RunWait, StartFailed, TimerStarted
from graft.apps.children.preload.template import ForkedProcess
from graft.platform.processes import signal_name
from graft.worker.assignment import Assignment, Outcome, Timer
from graft.worker.hosts import app_wire, wire
from graft.worker.hosts.exchange import AttemptSender, SentAttempt
from graft.worker.hosts.process import MAX_READS
from graft.worker.processes.orphans import kill_strays
from graft.worker.processes.supervisor_client import SupervisedProcess, SupervisorLost

EXIT_SECONDS: Final = 5.0  # for an idle child to leave its lifespan
KILL_SECONDS: Final = 10.0  # for the process supervisor to confirm a kill


class ChildAttempt(SentAttempt):
    """An attempt in a child. The parent follows its timers, since a task that holds the GIL stops the child's."""

    def __init__(self, assignment: Assignment) -> None:
        super().__init__(assignment, lambda *_: None)
        self.outcome: Outcome | None = None
        self.note_run_wait: Callable[[bool], None] = lambda is_waiting: None
        self.cancelled_at = math.inf
        self.timeout_at = math.inf
        self.heartbeat_due_at = math.inf
        self._seconds_left = math.inf  # while the timeout is paused

    @property
    def stops_at(self) -> float:
        """The Trio time at which it was stopped, or will be unless it ends or sends a heartbeat."""
        return min(self.cancelled_at, self.timeout_at, self.heartbeat_due_at)

    def start_timer(self, timer: Timer) -> None:
        node = self.assignment.node
        if timer == "timeout" and node.timeout_ms is not None:
            self.timeout_at = trio.current_time() + node.timeout_ms / 1000
        elif timer == "heartbeat" and node.heartbeat_ms is not None and not self.is_waiting:
            self.heartbeat_due_at = trio.current_time() + node.heartbeat_ms / 1000

    def pause_timers(self, is_paused: bool) -> None:
        """Follow `RunningAttempt.set_waiting`."""
        if is_paused:
            self._seconds_left = self.timeout_at - trio.current_time()
            self.timeout_at = math.inf
            self.heartbeat_due_at = math.inf
        else:
            self.timeout_at = trio.current_time() + self._seconds_left


class Child(AttemptSender[ChildAttempt, ChildMessage]):
    """A process that runs one attempt at a time. `channel` is non-blocking."""

    def __init__(self, channel: socket.socket, process: SupervisedProcess | ForkedProcess) -> None:
        super().__init__(wire.FrameReader(FROM_CHILD))
        self.on_waiting = ChildAttempt.pause_timers
        self.process = process
        self.is_ready = False
        self.is_gone = False  # It has exited, and so have the processes that it started.
        self.is_retired = False  # The parent has asked it to exit.
        self.problem = ""  # why it cannot be used, if its exit status does not show that
        self.task_count = 0
        self._channel = channel
        self._send_buffer = app_wire.SendBuffer()
        self._lifetime = trio.CancelScope()  # The process is killed at its deadline.
        self._changes = trio.lowlevel.ParkingLot()

    @property
    def is_usable(self) -> bool:
        return not (self.is_retired or self.process.finished.is_set())

    def describe_exit(self) -> str:
        """Return a phrase such as "was killed by SIGSEGV"."""
        status = self.process.status
        if self.problem:
            return f"failed: {self.problem}"
        if status is None:
            return "lost its process supervisor"
        return f"was killed by {signal_name(-status)}" if status < 0 else f"exited with {status}"

    def start(self, attempt: ChildAttempt) -> None:
        self._queue_start(attempt, deadline=0.0)

    def retire(self, seconds: float = EXIT_SECONDS) -> None:
        """Ask the process to exit, and kill it if it has not after `seconds`."""
        self.is_retired = True
        self._lifetime.deadline = min(self._lifetime.deadline, trio.current_time() + seconds)
        with suppress(OSError):
            self._channel.shutdown(socket.SHUT_WR)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition that a message may change, or until the process is gone."""
        while not (condition() or self.is_gone):
            await self._changes.park()

    async def wait_gone(self) -> None:
        await self.wait_until(lambda: False)

    async def wait_settled(self, attempt: ChildAttempt, grace_seconds: float) -> None:
        """Wait until an attempt has an outcome, has lost its process, or has been stopped for `grace_seconds`."""
        while attempt.outcome is None and not self.is_gone and trio.current_time() < attempt.stops_at + grace_seconds:
            with trio.move_on_at(attempt.stops_at + grace_seconds):
                await self._changes.park()
            self._read_available()  # If it is the parent that has stalled, a heartbeat may be in the socket.

    async def run(self) -> None:
        """Serve the process until it is gone. Cancellation has no effect: use `retire`."""
        with trio.CancelScope(shield=True), self._channel:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read)
                nursery.start_soon(self._write)
                # The end of the stream is not enough, because a task's fork keeps the socket open.
                with self._lifetime, suppress(SupervisorLost):
                    await self.process.wait()
                nursery.cancel_scope.cancel()
            with trio.move_on_after(KILL_SECONDS):
                await self.process.close()
            self.process.kill()
            await kill_strays(self.process.tag)
            self._read_available()
        self.is_gone = True
        self._changes.unpark_all()

    def _queue(self, frame: bytes) -> None:
        self._send_buffer.put(frame)

    async def _write(self) -> None:
        with suppress(OSError):  # `run` notices the exit.
            async for piece in self._send_buffer:
                unsent = memoryview(piece)
                while unsent:
                    try:
                        unsent = unsent[self._channel.send(unsent) :]
                    except BlockingIOError:
                        await trio.lowlevel.wait_writable(self._channel)  # noqa: ASYNC120 - the error is expected

    async def _read(self) -> None:
        while self._read_available():
            await trio.lowlevel.wait_readable(self._channel)
        await trio.sleep(EXIT_SECONDS)
        self._fail("it closed its connection to the worker")

    def _read_available(self) -> bool:
        """Handle the messages that have arrived, and return whether more may follow."""
        for _ in range(MAX_READS):
            try:
                data = self._channel.recv(READ_BYTES)
            except BlockingIOError:
                break
            except OSError:
                return False
            if not data:
                return False
            try:
                for message in self._frames.feed(data):
                    self._handle(message)
            except wire.ProtocolError as error:
                self._fail(f"it sent {error}")
                return False
            self._changes.unpark_all()
        return True

    def _fail(self, problem: str) -> None:
        self.problem = self.problem or problem
        self.retire(0)

    def _handle(self, message: ChildMessage) -> None:
        match message:
            case wire.Ready():
                self.is_ready = True
            case StartFailed(reason):
                self.problem = reason
            case _ if message.number not in self.attempts:
                pass  # It comes from a thread that an earlier task has left behind.
            case TimerStarted(number, timer):
                self.attempts[number].start_timer(timer)
            case RunWait(number, is_waiting):
                self.attempts[number].note_run_wait(is_waiting)
            case app_wire.Log(number, lines) if forward := self.attempts[number].assignment.forward_log:
                forward(lines)
            case _:
                self._handle_report(message)

    def _settle(self, attempt: ChildAttempt, outcome: Outcome) -> None:
        attempt.outcome = outcome
