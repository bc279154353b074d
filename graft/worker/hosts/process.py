"""The member's side of a worker host: its process, its socket and its attempts.

Messages are buffered and sent by a dedicated task, so a host that stops reading blocks nothing else. The limit on
in-flight attempts bounds the buffer.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Hashable, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import attrs
import trio

from graft.namespaces import unqualified
from graft.plan.calls import needs_coroutine
from graft.platform.limits import kernel_kills, memory_remark
from graft.platform.processes import processes, signal_name
from graft.security.keys.file_keys import file_key
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.hosts import wire
from graft.worker.hosts.exchange import AttemptSender, SentAttempt
from graft.worker.hosts.flow_table import FlowTable, RunningFlow
from graft.worker.processes import process_table
from graft.worker.processes.reservations import remove_abandoned
from graft.worker.processes.supervisor_client import SupervisedProcess, SupervisorClient, SupervisorLost
from graft.worker.settings import WorkerSettings

READ_BYTES = 1 << 15  # a few hundred outcomes, before yielding to other tasks
MAX_UNSENT = 4 * 1024 * 1024  # bytes; a host with a larger backlog gets no new attempts
MAX_READS = 32  # maximum reads without yielding
ACCEPT_SECONDS = 1.0  # a host must not start an attempt that it reads later than this
STATUS_SECONDS = 1.0  # time to wait for the exit status after the socket closes
STACK_SECONDS = 2.0  # time for a frozen host to write the stack of a flow
CLOSE_SECONDS = 5.0  # time for a killed host to exit
LEFTOVER_SECONDS = 2.0  # time for its supervisor to kill its processes


class AttemptObserver(Protocol):
    """The part of a `RunningAttempt` that follows its function into another process."""

    heartbeat_value: bytes | None

    def suspend_timeout(self) -> None: ...

    def start_timeout(self) -> None: ...

    def set_waiting(self, is_waiting: bool) -> None: ...

    def mark_started(self) -> None: ...

    def beat(self, text: str = "") -> None: ...


class HostedAttempt(SentAttempt):
    """An unsettled attempt. `host` is None while it is queued."""

    def __init__(self, assignment: Assignment, settle: Settle, observer: AttemptObserver | None = None) -> None:
        super().__init__(assignment, settle)
        self.observer = observer
        self.host: HostProcess | None = None
        self.start_deadline = 0.0  # the latest allowed start (CLOCK_MONOTONIC)
        self.accepted = False  # acknowledged by the host
        self.overdue_at = float("inf")  # the timeout deadline (Trio time)
        self.give_up_at = float("inf")  # when a healthy host would have settled it (Trio time)
        self.heartbeat_at = 0.0  # the start or last heartbeat (Trio time)
        self.missed_heartbeat = False  # it missed a heartbeat in an unresponsive host
        self.has_lost_host = False  # its host exited without reporting an outcome
        self.queued_at: float | None = None  # set while it waits because other runs occupy the private hosts
        self.queued_seconds = 0.0  # the length of that wait

    def is_overdue(self, now: float, pinged_at: float, slack: float) -> bool:
        """Return whether the attempt missed a heartbeat in a host that has been unresponsive since `pinged_at`.

        This applies only to Python steps, because a command cannot block its host.
        """
        node = self.assignment.node
        limit = node.heartbeat_ms if node.kind == "python" and not self.is_waiting else None
        return limit is not None and now > max(self.heartbeat_at, pinged_at) + limit / 1000 + slack


class Freeze(NamedTuple):
    """An attempt whose flow has held the GIL beyond its time limit. `stack` is filled when the host is terminated."""

    attempt: HostedAttempt
    flow: RunningFlow
    stack: list[tuple[str, int, str]]


class HostProcess(AttemptSender[HostedAttempt, wire.HostMessage]):
    """A connection to one host. `down_reason` is set once it is unusable."""

    is_portable = False

    def __init__(self, channel: socket.socket, process: SupervisedProcess, flows: FlowTable | None = None) -> None:
        super().__init__(wire.FrameReader(wire.FROM_HOST, wire.FRAME_MARGIN))
        self.process = process
        self.freeze: Freeze | None = None  # set if that is why it is down
        self.is_reported_hung = False  # the log says that it does not respond
        self._flows = flows
        self.ready = trio.Event()
        self.finished = trio.Event()  # it has exited or must be killed
        self.down_reason: str | None = None
        self.gone = trio.Event()  # its processes have been killed too
        self.exit_status: int | None = None  # set if it exited without being marked as down
        self.kills_before = kernel_kills()  # when it started
        self.tenant: Hashable = None  # see `HostGroup.tenant_of`
        self.switches = 0  # between tenants
        self.used_at = 0.0  # when it became ready or last reported an outcome
        self.is_retiring = False  # it exits after its current attempts
        self.on_response: Callable[[], None] = lambda: None
        self.on_returned: Callable[[list[HostedAttempt]], None] = lambda _: None
        self._raw = channel  # non-blocking
        self._channel = trio.socket.from_stdlib_socket(channel)
        self._out = bytearray()
        self._sending = 0  # bytes that the writer took out of the buffer
        self._has_output = trio.Event()
        self._reclaimed: set[int] = set()  # reclaimed attempts that the host has not read yet
        self._returning: set[int] = set()  # reclaimed and read, but not yet reported as late
        self._pinged_at: float | None = None  # set while a ping is outstanding
        self._pings = 0

    @property
    def pid(self) -> int | None:
        return self.process.pid

    @property
    def was_killed(self) -> bool:
        """True if something other than the member has sent it SIGKILL."""
        return self.exit_status == -signal.SIGKILL

    def is_responsive(self, now: float, hang_seconds: float) -> bool:
        """Return whether the host is ready, responsive and not retiring."""
        return (
            self.ready.is_set() and not (self.is_retiring or self.down_reason) and not self.is_hung(now, hang_seconds)
        )

    def has_capacity(self, attempts: int) -> bool:
        """Return whether the host can take another attempt, given a limit of `attempts`."""
        return len(self.attempts) < attempts and len(self._out) + self._sending < MAX_UNSENT

    def is_hung(self, now: float, seconds: float) -> bool:
        """Return whether a ping has been outstanding for `seconds`."""
        return self._pinged_at is not None and now - self._pinged_at >= seconds

    def hung_seconds(self, now: float) -> float:
        """Return for how long a ping has been outstanding."""
        return 0.0 if self._pinged_at is None else now - self._pinged_at

    def check_flows(self, now: float) -> None:
        """Mark a hung host as down if an async flow's function has frozen it for longer than its time limit."""
        if self._flows is None or self.pid is None or self.down_reason is not None:
            return
        if (flow := self._flows.find_frozen(self.pid, self.hung_seconds(now))) is None:
            return
        for attempt in self.attempts.values():
            assignment = attempt.assignment
            if (assignment.key, assignment.token) == (flow.key, flow.token) and needs_coroutine(assignment.node):
                self.freeze = Freeze(attempt, flow, [])
                self.mark_down(f"it was frozen by the flow of the run {unqualified(assignment.run_id)}")

    def mark_missed_heartbeats(self, now: float, slack: float) -> bool:
        """Mark the attempts that missed a heartbeat while the host was unresponsive, and return whether any did."""
        if self._pinged_at is not None:
            for attempt in self.attempts.values():
                attempt.missed_heartbeat = attempt.is_overdue(now, self._pinged_at, slack)
        return any(attempt.missed_heartbeat for attempt in self.attempts.values())

    # Messages to the host

    def _queue(self, frame: bytes) -> None:
        self._out += frame

    def start(self, attempt: HostedAttempt) -> None:
        """Queue an attempt for the next `flush`. If encoding it raises, the attempt is not queued."""
        start_deadline = time.monotonic() + ACCEPT_SECONDS
        self._queue_start(attempt, start_deadline)
        attempt.host = self
        attempt.start_deadline = start_deadline
        attempt.accepted = False

    def lease(self, until_boottime_seconds: float | None) -> None:
        self.send(wire.Lease(until_boottime_seconds))

    def stop(self, grace_ms: int | None) -> None:
        self.send(wire.Stop(grace_ms))

    def retire(self) -> None:
        """Let the host finish its current attempts and exit."""
        self.is_retiring = True
        self._stop_if_retired()

    def _stop_if_retired(self) -> None:
        if self.is_retiring and not self.attempts:
            self.stop(0)

    def ping(self, now: float) -> None:
        """Ping the host, unless a ping is outstanding."""
        if self._pinged_at is None and self.ready.is_set():
            self._pings += 1
            self._pinged_at = now
            self.send(wire.Ping(self._pings))

    def reclaim(self) -> None:
        """Reclaim the attempts that the host did not acknowledge in time. It will never start them."""
        if all(attempt.accepted for attempt in self.attempts.values()):
            return
        now = time.monotonic()
        if not self._drain():
            return
        late = [attempt for attempt in self.attempts.values() if not attempt.accepted and attempt.start_deadline < now]
        self._reclaimed.update(attempt.number for attempt in late)
        self._return_attempts(late)

    def _return_attempts(self, attempts: list[HostedAttempt]) -> None:
        for attempt in attempts:
            del self.attempts[attempt.number]
            attempt.host = None
        if attempts:
            self._stop_if_retired()
            self.on_returned(attempts)

    def _drain(self) -> bool:
        """Handle all available messages. Return False if there are too many or the socket is closed."""
        try:
            for _ in range(MAX_READS):
                data = self._raw.recv(READ_BYTES)
                if not data:
                    return False
                self._feed(data)
        except BlockingIOError, InterruptedError:
            return True
        except OSError:
            pass
        return False

    def mark_down(self, reason: str) -> None:
        """Mark the host as down, so that it is killed. Its attempts are lost."""
        if self.down_reason is None:
            self.down_reason = reason
        self.finished.set()

    def flush(self) -> None:
        """Send as much of the buffer as possible without blocking."""
        if not self._sending and self._out:
            with contextlib.suppress(OSError):  # the socket is full, or closed, which the reader notices
                del self._out[: self._raw.send(self._out)]
        if self._out:
            self._has_output.set()

    # Background tasks

    async def run(self) -> None:
        """Serve the host until it is down."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read)
            nursery.start_soon(self._write)
            nursery.start_soon(self._watch)
            await self.finished.wait()
            nursery.cancel_scope.cancel()

    async def _watch(self) -> None:
        """Wait for the process to exit. EOF is not enough, because a fork of the host keeps the socket open."""
        try:
            status = await self.process.wait()
        except SupervisorLost:
            self.mark_down("its process supervisor died")
        else:
            self.exit_status = status if self.down_reason is None else None
            reason = f"it was killed by {signal_name(-status)}" if status < 0 else f"it exited with {status}"
            self.mark_down(reason + memory_remark(status, self.kills_before))

    async def _write(self) -> None:
        while True:
            await self._has_output.wait()
            self._has_output = trio.Event()
            data, self._out = memoryview(self._out), bytearray()
            try:
                while data:
                    self._sending = len(data)
                    data = data[await self._channel.send(data) :]
            except OSError:
                return  # the reader handles the disconnect
            self._sending = 0
            self.on_response()

    async def _read(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                await trio.lowlevel.wait_readable(self._raw)
                try:  # not Trio's `recv`, which may run other tasks before it returns the data
                    data = self._raw.recv(READ_BYTES)
                except BlockingIOError, InterruptedError:
                    continue
                if not data:
                    break
                self._feed(data)
        await trio.sleep(STATUS_SECONDS)
        self.mark_down("it closed its socket")

    def _feed(self, data: bytes) -> None:
        if self.down_reason is not None:
            return
        try:
            for message in self._frames.feed(data):
                self._handle(message)
        except wire.ProtocolError as error:
            self.mark_down(f"it sent {error}")

    def _handle(self, message: wire.HostMessage) -> None:
        match message:
            case wire.Accepted(numbers):
                self._on_accepted(numbers)
            case wire.Late(numbers):
                self._on_late(numbers)
            case wire.Pong(sequence) if self._pinged_at is not None and sequence == self._pings:
                self._pinged_at = None
                self.on_response()
            case wire.Ready() if not self.ready.is_set():
                self.ready.set()
                self.on_response()
            case _:
                self._handle_report(message)

    def _settle(self, attempt: HostedAttempt, outcome: Outcome) -> None:
        self._stop_if_retired()
        self.on_settled(attempt, outcome)

    def _on_accepted(self, numbers: list[int]) -> None:
        for number in numbers:
            attempt = self.attempts.get(number)
            if attempt is not None and not attempt.accepted:
                attempt.accepted = True
            elif number in self._reclaimed:
                self._reclaimed.discard(number)
                self._returning.add(number)
            else:
                raise wire.ProtocolError("an unknown attempt number")

    def _on_late(self, numbers: list[int]) -> None:
        returned = []
        for number in numbers:
            if number in self._returning:
                self._returning.discard(number)
            elif number in self.attempts and self.attempts[number] not in returned:
                returned.append(self.attempts[number])
            else:
                raise wire.ProtocolError("an unknown attempt number")
        self._return_attempts(returned)

    async def terminate(self) -> None:
        """Kill the host and its processes, and wait a bounded time for them to exit."""
        with trio.CancelScope(shield=True):
            if self._flows is not None:
                await self._close_flows(self._flows)
            self._channel.close()
            with trio.move_on_after(CLOSE_SECONDS):
                await self.process.close()
            self.process.kill()
            await trio.to_thread.run_sync(wait_until_gone, self.process.tag, LEFTOVER_SECONDS)
            await trio.to_thread.run_sync(remove_abandoned)  # Its supervisor may have been killed with it.
        self.gone.set()

    async def _close_flows(self, flows: FlowTable) -> None:
        """Close the table of flows, after reading the stack of one that has frozen the host."""
        self._flows = None
        if self.freeze is not None:
            flows.request_stack(self.freeze.flow)
            with trio.move_on_after(STACK_SECONDS), contextlib.suppress(SupervisorLost):
                await self.process.wait()
            self.freeze.stack.extend(flows.read_stack())
        flows.close()


def wait_until_gone(tag: str, seconds: float) -> bool:
    """Wait for all processes under `tag` to exit. Return False on timeout."""
    deadline = time.monotonic() + seconds
    while any(process_table.is_below(process_table.tag_of(pid), {tag}) for pid, *_ in processes()):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


def make_hello(
    settings: WorkerSettings, import_path: Sequence[str] = (), umask: int | None = None, oom_score_increase: int = 0
) -> wire.Hello:
    """Build the first message to a host, whose working directory may differ from ours."""
    logs, files = settings.log_dir, settings.file_dir
    settings = attrs.evolve(settings, log_dir=logs and logs.absolute(), file_dir=files and files.absolute())
    return wire.Hello(settings, tuple(import_path), umask, file_key(settings.log_dir), oom_score_increase)


def working_directory() -> Path:
    """Return the working directory for hosts, which is the same as for in-process steps."""
    try:
        return Path.cwd()
    except FileNotFoundError:
        return Path("/")


class Launch(NamedTuple):
    """All that a host depends on before its `Hello`. The command selects the interpreter and the user."""

    command: Sequence[str]
    variables: dict[bytes, bytes]
    directory: Path
    is_silent: bool = False  # Its output is discarded.


async def start_host(supervisor: SupervisorClient, launch: Launch, *, is_spare: bool = False) -> HostProcess:
    """Start a host, which then waits for its `Hello`.

    Raises SpawnFailed, SupervisorLost or OSError.
    """
    ours, theirs = socket.socketpair()
    with contextlib.ExitStack() as on_failure, theirs:
        on_failure.enter_context(ours)
        flows = on_failure.enter_context(contextlib.closing(FlowTable()))
        socket.send_fds(ours, [bytes([is_spare])], [flows.file.fileno()])
        with _output(launch.is_silent) as output:
            files = (theirs.fileno(), output.fileno(), output.fileno())
            process = await supervisor.spawn(launch.command, launch.variables, launch.directory, files)
        on_failure.pop_all()
    ours.setblocking(False)
    return HostProcess(ours, process, flows)


def _output(is_silent: bool) -> Any:
    """Open the destination of a host's stdout and stderr: our stderr, or the null device."""
    if not is_silent:
        with contextlib.suppress(OSError, ValueError, AttributeError):
            return os.fdopen(os.dup(sys.__stderr__.fileno()), "wb")  # type: ignore[union-attr]
    return Path(os.devnull).open("wb")
