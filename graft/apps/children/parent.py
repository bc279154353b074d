"""A child's connection to its parent, which takes the place of a worker's connection to the cluster."""

from __future__ import annotations

import math
import os
import socket
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from graft.apps.children.messages import FROM_PARENT, READ_BYTES, KeepResult, RunWait, Setup, TimerStarted
from graft.apps.process import WorkerSpec
from graft.apps.worker import open_app_worker
from graft.ids import StepKey
from graft.plan.apps import AppRelease
from graft.worker.assignment import Assignment, Outcome, Timer
from graft.worker.heartbeat import REPORT_SECONDS
from graft.worker.hosts import app_wire, wire
from graft.worker.hosts.exchange import AttemptReceiver
from graft.worker.settings import WorkerSettings
from graft.worker.worker import Worker

ENDLESS_GRACE_MS: Final = wire.MAX_MILLISECONDS
"""A child never gives up on a stopped function, because its parent kills it instead."""


class ParentLink:
    """The child's end of the socket. Creating it reads the `Setup`, or raises EOFError.

    Each message is written at once by the thread that has caused it. A queue would lose what a task has logged just
    before a crash, and would hold back its heartbeats while it has the GIL.
    """

    def __init__(self, channel: socket.socket) -> None:
        self.closed: Future[None] = Future()
        self._channel = channel
        self._pid = os.getpid()
        self._sending = threading.RLock()  # A finalizer may log during a write.
        self._frames = wire.FrameReader(FROM_PARENT)
        self._receiver = AttemptReceiver(self.send)
        self._attempts: dict[int, tuple[StepKey, int]] = {}
        self._reported_at: dict[Timer, float] = {}  # for the current attempt
        self.setup = self._read_setup()

    def _read_setup(self) -> Setup:
        while data := self._channel.recv(READ_BYTES):
            match self._frames.feed(data):
                case [Setup() as setup]:
                    return setup
        raise EOFError

    def send(self, message: wire.Message) -> None:
        """Write a message. Any thread may call this."""
        self._write(wire.frame(message))

    def _write(self, frame: bytes) -> None:
        if os.getpid() == self._pid:  # The frames of a task's fork could interleave with ours.
            with self._sending, suppress(OSError):  # `serve` notices that the parent is gone.
                self._channel.sendall(frame)

    async def serve(self, spec: WorkerSpec, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the parent's attempts until it closes the socket."""
        settings = WorkerSettings(file_dir=self.setup.file_dir, stop_grace_ms=ENDLESS_GRACE_MS)
        try:
            async with open_app_worker(spec, settings) as worker:
                self.send(wire.Ready())
                task_status.started()
                while data := await self._receive():
                    for message in self._frames.feed(data):
                        self._handle(message, worker, spec)
        finally:
            if not self.closed.done():
                self.closed.set_result(None)

    async def _receive(self) -> bytes:
        await trio.lowlevel.wait_readable(self._channel)
        try:
            return self._channel.recv(READ_BYTES)
        except ConnectionError:
            return b""

    def _handle(self, message: wire.Message, worker: Worker, spec: WorkerSpec) -> None:
        match message:
            case wire.Start():
                self._start(message, worker, spec)
            case KeepResult(number):
                if number in self._attempts:
                    worker.keep_result(*self._attempts[number])
            case wire.Cancel(number) if number in self._attempts:
                worker.cancel(*self._attempts[number])
            case _:
                self._receiver.handle(message)

    def _start(self, start: wire.Start, worker: Worker, spec: WorkerSpec) -> None:
        number = start.number
        assignment = replace(
            self._receiver.read(start, partial(self._report_waiting, number)),
            app=AppRelease(spec.app, spec.release),
            forward_log=lambda lines: self.send(app_wire.Log(number, lines)),
            on_timer=partial(self._report_timer, number),
            on_run_wait=lambda is_waiting: self.send(RunWait(number, is_waiting)),
        )
        self._attempts[number] = (assignment.key, assignment.token)
        self._reported_at.clear()
        worker.start(assignment, partial(self._settle, number), partial(self._receiver.report_progress, number))

    def _report_waiting(self, number: int, is_waiting: bool) -> None:
        self._reported_at.clear()  # The parent forgets the heartbeat timer during a pause.
        self.send(wire.Waiting(number, is_waiting))

    def _report_timer(self, number: int, timer: Timer) -> None:
        now = time.monotonic()
        if number in self._attempts and now - self._reported_at.get(timer, -math.inf) >= REPORT_SECONDS:
            self._reported_at[timer] = now
            self.send(TimerStarted(number, timer))

    def _settle(self, number: int, _: Assignment, outcome: Outcome) -> None:
        del self._attempts[number]
        self._write(self._receiver.finish(number, outcome))
