"""The engine process of a caller. Its standard input is the control socket (see `processes`)."""

from __future__ import annotations

import math
import os
import pickle
import signal
import socket
import sys
import tempfile
import threading
import time
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.errors import GraftError, Unreachable
from graft.ids import HOOK_MARK
from graft.namespaces import stored_name
from graft.plan.memo import plan_memo
from graft.platform.wall_clock import SWITCH_SECONDS
from graft.sdk.messages import (
    DETACHED,
    DISCARD,
    IDLE_SECONDS,
    NOTICE,
    READ_BYTES,
    RETIRE,
    EngineSetup,
    ReplyKind,
    caller_error,
    encode,
    pop_message,
    receive_message,
)
from graft.sdk.session import CallerSession, Reply
from graft.use_cases.connections.connection import HOOK_SECONDS, OwnerService, run_in_loop, with_service
from graft.use_cases.connections.installation import has_installation_changed
from graft.use_cases.connections.interrupts import Interrupts
from graft.use_cases.connections.location import Location
from graft.utilities.exception_groups import first_error, raise_unwrapped
from graft.worker.hosts.__main__ import take_channel

POLL_SECONDS: Final = 0.5
BLOCKED_SECONDS: Final = 3.0  # how long a step may block the event loop after the caller has exited


class _Connection:
    """The engine's end of a socket that carries concurrent calls."""

    def __init__(self, fd: int, notices: list[str]) -> None:
        self.socket = trio.socket.socket(fileno=fd)
        self._notices, self._lock = notices, trio.Lock()
        self._received, self._unsent = bytearray(), bytearray()

    async def request(self) -> tuple[int, bytes | None] | None:
        """Return the next request, or None at the end."""
        request = None
        with suppress(ConnectionError):
            while (request := pop_message(self._received)) is None and (data := await self.socket.recv(READ_BYTES)):
                self._received += data
        return request

    async def reply(self, call_id: int, kind: ReplyKind, value: object) -> None:
        """Send a reply. If this is cancelled, the next reply sends the remainder first."""
        while self._notices:
            self._unsent += encode((call_id, "notice", pickle.dumps(self._notices.pop(0))))
        self._unsent += encode((call_id, kind, pickle.dumps(value)))
        with suppress(ConnectionError):
            while self._unsent:
                try:  # without a checkpoint, or a burst of replies would take one scheduler tick each
                    del self._unsent[: os.write(self.socket.fileno(), self._unsent[:READ_BYTES])]
                except BlockingIOError:
                    async with self._lock:
                        if self._unsent:
                            await self.socket.wait_writable()

    def stop_reading(self) -> None:
        """End the requests after those that have already arrived."""
        with suppress(OSError):
            self.socket.shutdown(socket.SHUT_RD)


class _Engine:
    def __init__(self, control: socket.socket, location: Location, resumed_flows: set[str]) -> None:
        self._control, self._location = control, location
        self._resumed_flows = resumed_flows  # see `CallerSession`
        self._runs: dict[str, bool] = {}  # see `CallerSession`
        self._notices: list[str] = []
        self._accepted, self._backlog = trio.open_memory_channel[int](math.inf)
        self._connections: list[_Connection] = []
        self._used_at = time.monotonic()
        self._idle_seconds = math.inf if location.is_temporary else IDLE_SECONDS  # A test's clock is only in memory.
        self._until_discarded = trio.CancelScope()
        self._service: Service | None = None
        self._answered = 0
        self._directory: int | None = None
        self._is_closing = threading.Event()

    async def run(self, interrupts: Interrupts) -> bool:
        """Serve the location, and return whether the caller has discarded it and this process can serve another."""
        with self._until_discarded:
            await self._open_and_serve(interrupts)
            return False
        with suppress(trio.WouldBlock):
            while True:
                os.close(self._backlog.receive_nowait())
        if self._directory is not None:
            os.close(self._directory)
        return True

    def _discard(self) -> None:
        # A step that has run here may have left modules and threads behind, which the next test must not see.
        if not isinstance(self._service, OwnerService) or self._service.has_run_own_steps():
            os._exit(exit_codes.INTERRUPTED)
        self._until_discarded.cancel()

    async def _open_and_serve(self, interrupts: Interrupts) -> int:
        token = trio.lowlevel.current_trio_token()
        threading.Thread(target=self._read_control, args=(token,), name="graft control", daemon=True).start()
        try:
            return await with_service(self._location, interrupts, self._notices.append, self._serve)
        except GraftError as error:
            with trio.move_on_after(BLOCKED_SECONDS):
                async for fd in self._backlog:
                    self._check_directory()  # the error does not apply to a new directory
                    self._stop_accepting()
                    connection = _Connection(fd, self._notices)
                    while request := await connection.request():
                        await connection.reply(request[0], "error", error)
            return error.exit_code

    def _read_control(self, token: trio.lowlevel.TrioToken) -> None:
        """Accept calls. This is a thread so that it notices the caller's exit even if a step blocks the event loop."""
        with suppress(trio.RunFinishedError):
            with suppress(ConnectionError):
                while (message := socket.recv_fds(self._control, 1, 1))[0]:
                    if message[0] == DISCARD:
                        token.run_sync_soon(self._discard)
                        return
                    if message[0] == RETIRE:
                        self._idle_seconds = 0.0
                        token.run_sync_soon(self._resumed_flows.clear)  # its successor adopts their runs
                    for fd in message[1]:
                        os.set_inheritable(fd, False)
                        token.run_sync_soon(self._accepted.send_nowait, fd)
            token.run_sync_soon(self._accepted.close)
            token.run_sync_soon(self._is_closing.set)
            if not self._is_closing.wait(BLOCKED_SECONDS):
                os._exit(exit_codes.INTERRUPTED)

    def _stop_accepting(self) -> None:
        with suppress(OSError):
            self._control.shutdown(socket.SHUT_RD)

    async def _serve(self, service: Service) -> int:
        """Serve calls until the control socket closes. If the owner exits, the caller repeats its calls."""
        self._service = service
        answered = self._answered
        if self._directory is None and not self._location.is_remote:
            self._directory = os.open(self._location.data, os.O_RDONLY)
        try:
            async with trio.open_nursery() as monitor:
                session = CallerSession(service, self._location, self._runs, self._resumed_flows, monitor)
                if not self._is_closing.is_set():
                    await session.resume_runs(self._notices.append)
                    monitor.start_soon(session.adopt_runs, self._notices.append)
                monitor.start_soon(self._monitor, session)
                async with trio.open_nursery() as calls:
                    async for fd in self._backlog:
                        self._check_directory()
                        self._connections.append(connection := _Connection(fd, self._notices))
                        calls.start_soon(self._serve_connection, session, connection)
                    for connection in self._connections:
                        connection.stop_reading()
                    calls.cancel_scope.relative_deadline = HOOK_SECONDS
                monitor.cancel_scope.cancel()
        except ExceptionGroup as group:
            if isinstance(error := first_error(group), Unreachable):
                error.sent |= self._answered > answered  # this owner was responsive, so the next one gets a new timeout
            raise_unwrapped(error)
        return await self._exit_code(service)

    async def _exit_code(self, service: Service) -> int:
        """Choose whether `with_service` waits for the remaining runs and hooks, or interrupts them."""
        if not isinstance(service, OwnerService):
            return exit_codes.SUCCEEDED
        live = service.runs_outside_apps()
        busy = (run for run in live if not run.paused and run.waiting is None)
        active = {run.run_id for run in busy if HOOK_MARK not in run.run_id}
        active -= {run.id for run in service.departure.runs()}
        has_others = active - {stored_name(self._location.namespace, run_id) for run_id in self._runs}
        if not has_others:  # Otherwise those may be waiting for them.
            await service.leave_started_runs(self._notify_at_exit)
        for text in service.departure.describe(self._location.flags):
            self._notify_at_exit(text)
        if has_others or service.has_app_steps():
            with suppress(OSError):
                self._control.send(DETACHED)
            # Handing the workers over stops new steps until the running ones end, so wait for a quiet moment.
            while service.has_app_steps() and not has_installation_changed():
                await trio.sleep(POLL_SECONDS)
                self._check_directory()
        elif active:
            return exit_codes.INTERRUPTED
        return exit_codes.SUCCEEDED

    def _notify_at_exit(self, text: str) -> None:
        """Show a message in the caller, which has no call left to receive it."""
        with suppress(OSError):
            self._control.sendall(NOTICE + " ".join(text.splitlines()).encode(errors="replace") + b"\n")

    def _check_directory(self) -> None:
        """Exit if the data directory was deleted or replaced, without cleaning up what may belong to a new owner."""
        with suppress(FileNotFoundError):
            if self._directory is None or os.path.samestat(os.fstat(self._directory), os.stat(self._location.data)):
                return
        os._exit(exit_codes.INTERRUPTED)

    async def _monitor(self, session: CallerSession) -> None:
        """Stop when idle. Polling also reveals that the owner has exited, so that this process can take over."""
        while True:
            await trio.sleep(POLL_SECONDS)
            self._check_directory()
            await session.resume_descendants(self._notices.append)
            if await session.has_unfinished_runs() or self._connections or self._resumed_flows:
                self._used_at = time.monotonic()
            elif time.monotonic() - self._used_at >= self._idle_seconds:
                self._stop_accepting()

    async def _serve_connection(self, session: CallerSession, connection: _Connection) -> None:
        """Handle each request in a task. At the end of the requests, cancel the waits and finish the other calls."""
        waits: dict[int, trio.CancelScope] = {}

        async def handle(call_id: int, payload: bytes) -> None:
            await self._handle(session, partial(connection.reply, call_id), payload, waits[call_id])
            if waits.pop(call_id).cancelled_caught and is_reading:
                await connection.reply(
                    call_id, "result", None
                )  # nothing waits for it, but the caller counts open calls

        try:
            async with trio.open_nursery() as nursery:
                is_reading = True
                while request := await connection.request():
                    call_id, payload = request
                    if payload is not None:
                        waits[call_id] = trio.CancelScope()
                        nursery.start_soon(handle, call_id, payload)
                    elif call_id in waits:
                        waits[call_id].cancel()
                is_reading = False
                for scope in waits.values():
                    scope.cancel()
        finally:
            connection.socket.close()
            self._connections.remove(connection)
            self._used_at = time.monotonic()

    async def _handle(self, session: CallerSession, reply: Reply, payload: bytes, wait_scope: trio.CancelScope) -> None:
        try:
            result = await session.handle(pickle.loads(payload), reply, wait_scope)
            if not wait_scope.cancelled_caught:
                await reply("result", result)
            self._answered += 1
        except Exception as raised:
            error = caller_error(raised)
            if isinstance(error, Unreachable) and not self._location.is_remote:
                raise
            await reply("error", error)


def _inherit(setup: EngineSetup) -> None:
    """Give this process the state that it would have if the caller had only just started it."""
    os.environ.clear()
    os.environ.update(setup.variables)
    os.chdir(setup.directory)
    sys.path[:] = setup.import_path
    tempfile.tempdir = None
    time.tzset()


async def _run_engines(control: socket.socket, interrupts: Interrupts) -> int:
    """Serve one location, or those of successive tests."""
    setup = receive_message(control)
    plan_memo.is_enabled = setup is not None and setup.location.is_temporary
    while setup is not None and await _Engine(control, setup.location, setup.resumed_flows).run(interrupts):
        control.sendall(DISCARD)
        await trio.lowlevel.wait_readable(control)
        if (setup := receive_message(control)) is not None:
            _inherit(setup)
    return exit_codes.SUCCEEDED


def main() -> None:
    sys.argv[:] = ["graft", "library"]  # recorded in the lock file, where other processes read it
    sys.setswitchinterval(SWITCH_SECONDS)
    control = take_channel()
    control.setblocking(True)
    with suppress(KeyboardInterrupt), Interrupts() as interrupts:
        run_in_loop(partial(_run_engines, control, interrupts), interrupts)
    signal.alarm(math.ceil(BLOCKED_SECONDS))  # a thread that a task left behind must not keep the caller waiting
