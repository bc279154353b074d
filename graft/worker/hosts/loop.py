"""The main loop of a worker host, which turns messages into attempts and outcomes into messages."""

from __future__ import annotations

import contextlib
import math
import socket
import time
from collections import deque
from functools import partial
from pathlib import Path
from typing import Final

import trio

from graft.ids import StepKey
from graft.plan import ErrorRecord
from graft.platform.clocks import boottime
from graft.security.keys.file_keys import file_key
from graft.worker.assignment import Assignment, Outcome
from graft.worker.hosts import wire
from graft.worker.hosts.exchange import AttemptReceiver
from graft.worker.settings import WorkerSettings
from graft.worker.spill_file import SpilledValue, SpillFile
from graft.worker.worker import Worker, open_worker

FULL_BYTES: Final = 4 << 20

READ_BYTES = 1 << 16
LEASE_POLL_SECONDS = 0.2  # Trio's clock may stop during suspend, unlike the lease clock

LEASE_EXPIRED = "the member's lease expired while the step was running"


class SendBuffer:
    """A queue of frames for a non-blocking socket. When it is full, large frames spill to a file in `directory`."""

    def __init__(self, channel: socket.socket, directory: Path | None) -> None:
        self._channel = channel
        self._buffer = bytearray()
        self._overflow = deque[bytes | SpilledValue]()
        self._file = SpillFile(directory, file_key(directory))

    def __bool__(self) -> bool:
        return bool(self._buffer or self._overflow)

    @property
    def is_full(self) -> bool:
        return bool(self._overflow) or len(self._buffer) >= FULL_BYTES

    def put(self, frame: bytes) -> None:
        if self.is_full:
            self._overflow.append(self._file.put(frame) or frame)
        else:
            self._buffer += frame

    def push(self) -> None:
        """Send as much as possible without blocking.

        An error shuts down the connection, and the member then treats the attempts as lost.
        """
        try:
            while self:
                self._refill()
                del self._buffer[: self._channel.send(self._buffer)]
        except BlockingIOError, InterruptedError:
            pass
        except OSError:
            self._buffer.clear()
            self._overflow.clear()
            with contextlib.suppress(OSError):
                self._channel.shutdown(socket.SHUT_RDWR)

    def _refill(self) -> None:
        while self._overflow and len(self._buffer) < FULL_BYTES:
            frame = self._overflow.popleft()
            self._buffer += self._file.take(frame) if isinstance(frame, SpilledValue) else frame


class HostLoop:
    """The host's side of the connection, over a non-blocking socket. Large results spill to `directory`."""

    def __init__(
        self,
        worker: Worker,
        channel: socket.socket,
        frames: wire.FrameReader[wire.MemberMessage],
        directory: Path | None = None,
    ) -> None:
        self._worker, self._channel, self._frames = worker, channel, frames
        self._receiver = AttemptReceiver(self._send)
        self._attempts: dict[int, tuple[StepKey, int]] = {}
        self._cancelled: set[int] = set()  # by the member
        self._expired: set[int] = set()  # cancelled because the lease expired
        self._out = SendBuffer(channel, directory)
        self._member_slots: int | None = None  # the limit requested by the member
        self._slots: int | None = None  # the effective limit
        self._has_output = trio.Event()
        self._lease: float | None = None
        self._leased = trio.Event()
        self._reading = trio.CancelScope()
        self.stopping = False

    async def read(self, pending: list[wire.MemberMessage]) -> None:
        """Handle the `pending` messages, then further ones until the member sends `Stop` or disconnects."""
        self._handle_batch(pending)
        with self._reading:
            while self._receive():
                await trio.lowlevel.wait_readable(self._channel)

    def _receive(self) -> bool:
        """Handle all available messages, and return whether more may follow."""
        messages: list[wire.MemberMessage] = []
        is_open = True
        try:
            while data := self._channel.recv(READ_BYTES):
                messages += self._frames.feed(data)
            is_open = False
        except BlockingIOError, InterruptedError:
            pass
        except OSError:
            is_open = False
        self._handle_batch(messages)
        return is_open and not self.stopping

    def _handle_batch(self, messages: list[wire.MemberMessage]) -> None:
        for message in messages:
            if isinstance(message, wire.Lease):  # the newest lease also covers the attempts queued before it
                self._lease = message.deadline
                self._leased.set()
        starts: list[wire.Start] = []
        for message in messages:
            if isinstance(message, wire.Start):
                starts.append(message)
            else:
                self._accept(starts)
                starts = []
                self._handle(message)
        self._accept(starts)

    def _handle(self, message: wire.MemberMessage) -> None:
        match message:
            case wire.Cancel(number) if number in self._attempts:
                self._cancelled.add(number)
                self._worker.cancel(*self._attempts[number])
            case wire.Ping(sequence):
                self._send(wire.Pong(sequence))
            case wire.Limit(slots):
                self._member_slots = slots
                self._limit_slots()
            case wire.Stop(grace_ms):
                self.stopping = True
                self._worker.stop(grace_ms)
                self._reading.cancel()
            case _:
                self._receiver.handle(message)

    def _accept(self, starts: list[wire.Start]) -> None:
        """Send `Accepted`, then start the attempts that are on time. See `wire` for why the order matters."""
        if not starts:
            return
        self._out.put(wire.frame(wire.Accepted([start.number for start in starts])))
        self._push()
        now = math.inf if self._out else time.monotonic()  # the member cannot see a message that is still buffered
        if late := [start.number for start in starts if start.deadline <= now]:
            self._send(wire.Late(late))
        for start in starts:
            if start.deadline > now:
                self._start(start)

    def _start(self, start: wire.Start) -> None:
        number = start.number
        assignment = self._receiver.read(start, partial(self._waiting, number))
        self._attempts[number] = (assignment.key, assignment.token)
        self._worker.start(assignment, partial(self._settled, number), partial(self._receiver.report_progress, number))
        if self._lease is not None and boottime() >= self._lease:
            self._expire(number)

    def _waiting(self, number: int, is_waiting: bool) -> None:
        self._send(wire.Waiting(number, is_waiting))
        self._push()  # the step may block the loop next

    def _limit_slots(self) -> None:
        """Apply backpressure while results are unsent, since the member cannot count those."""
        slots = 0 if self._out.is_full else self._member_slots
        if slots != self._slots:
            self._slots = slots
            self._worker.limit_slots(slots)

    def _settled(self, number: int, assignment: Assignment, outcome: Outcome) -> None:
        del self._attempts[number]
        expired, cancelled = number in self._expired, number in self._cancelled
        self._expired.discard(number)
        self._cancelled.discard(number)
        if expired and not cancelled and outcome.status != "succeeded":
            outcome = Outcome("lost", error=ErrorRecord("lost_member", LEASE_EXPIRED, "", assignment.path))
        self._out.put(self._receiver.finish(number, outcome))
        if not self._attempts or self._out.is_full:  # there is nothing more to batch
            self._push()
        if self._out:
            self._has_output.set()

    # Lease

    async def watch_lease(self) -> None:
        """Stop all attempts when the lease expires."""
        while True:
            self._leased = trio.Event()
            if self._lease is None:
                await self._leased.wait()
                continue
            remaining = self._lease - boottime()
            if remaining <= 0:
                # A step may have blocked the loop while a renewal arrived. Read it here, because another step could
                # block the loop again before the reader task runs.
                self._receive()
                if self._lease is None or boottime() < self._lease:
                    continue
                for number in self._attempts:
                    self._expire(number)
                await self._leased.wait()
                continue
            with trio.move_on_after(min(remaining, LEASE_POLL_SECONDS)):
                await self._leased.wait()

    def _expire(self, number: int) -> None:
        self._expired.add(number)
        self._worker.cancel(*self._attempts[number])

    # Writing

    def _send(self, message: wire.HostMessage) -> None:
        self._out.put(wire.frame(message))
        self._has_output.set()

    def _push(self) -> None:
        self._out.push()
        self._limit_slots()

    async def write(self) -> None:
        """Send queued messages, batched per event loop iteration."""
        self._send(wire.Ready())
        while True:
            await self._has_output.wait()
            self._has_output = trio.Event()
            self._push()
            while self._out:
                await trio.lowlevel.wait_writable(self._channel)
                self._push()


async def serve(
    channel: socket.socket,
    frames: wire.FrameReader[wire.MemberMessage],
    pending: list[wire.MemberMessage],
    settings: WorkerSettings,
) -> None:
    """Serve the member until it sends `Stop` or disconnects, then stop the remaining attempts."""
    channel.setblocking(False)
    async with open_worker(settings) as worker:
        loop = HostLoop(worker, channel, frames, settings.log_dir)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(loop.write)
            nursery.start_soon(loop.watch_lease)
            await loop.read(pending)
            nursery.cancel_scope.cancel()
        if not loop.stopping:
            worker.stop(grace_ms=0)
