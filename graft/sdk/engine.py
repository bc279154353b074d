"""The engine process of a host. Its standard input is the control socket (see `processes`)."""

from __future__ import annotations

import math
import os
import signal
import socket
import sys
import threading
import time
import traceback
from contextlib import suppress
from typing import Any, Final

import trio

from graft.api import exit_codes
from graft.api.protocol import Service
from graft.app.connection import HOOK_SECONDS, run_in_loop, with_service
from graft.app.interrupts import Interrupts
from graft.app.location import Location
from graft.errors import GraftError, Unreachable
from graft.ids import HOOK_MARK
from graft.namespaces import stored_name
from graft.platform.wall_clock import SWITCH_SECONDS
from graft.sdk.messages import DETACHED, READ_BYTES, RETIRE, ReplyKind, encode, pop_message
from graft.sdk.session import Session
from graft.service.local import LocalService
from graft.worker.hosts.__main__ import take_channel

IDLE_SECONDS: Final = 300.0  # without calls or unfinished runs, before the process exits
POLL_SECONDS: Final = 0.5
BLOCKED_SECONDS: Final = 3.0  # how long a step may block the event loop after the host has exited


class _Call:
    """The engine's end of a call."""

    def __init__(self, fd: int, notices: list[str]) -> None:
        self.stream = trio.SocketStream(trio.socket.socket(fileno=fd))
        self._notices, self._lock = notices, trio.Lock()
        self._unsent = bytearray()

    async def request(self) -> tuple[str, tuple[Any, ...]] | None:
        """Return the method and its arguments, or None if the host gave up."""
        buffer = bytearray()
        while (request := pop_message(buffer)) is None and (data := await self.stream.receive_some(READ_BYTES)):
            buffer += data
        return request

    async def reply(self, kind: ReplyKind, value: object) -> None:
        """Send a reply. If this is cancelled, the next reply sends the remainder first."""
        while self._notices:
            self._unsent += encode(("notice", self._notices.pop(0)))
        self._unsent += encode((kind, value))
        async with self._lock:
            with suppress(ConnectionError):
                while self._unsent:
                    del self._unsent[: await self.stream.socket.send(self._unsent[:READ_BYTES])]

    async def cancel_when_closed(self, scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            await self.stream.receive_some(1)
        scope.cancel()


class _Engine:
    def __init__(self, control: socket.socket, location: Location) -> None:
        self._control, self._location = control, location
        self._runs: dict[str, None] = {}  # see `Session`
        self._notices: list[str] = []
        self._accepted, self._backlog = trio.open_memory_channel[int](math.inf)
        self._waits: set[trio.CancelScope] = set()
        self._calls, self._used_at, self._idle_seconds = 0, time.monotonic(), IDLE_SECONDS
        self._answered = 0
        self._directory: int | None = None
        self._is_closing = threading.Event()

    async def run(self, interrupts: Interrupts) -> int:
        token = trio.lowlevel.current_trio_token()
        threading.Thread(target=self._read_control, args=(token,), name="graft control", daemon=True).start()
        try:
            return await with_service(self._location, interrupts, self._notices.append, self._serve)
        except GraftError as error:
            with trio.move_on_after(BLOCKED_SECONDS):
                async for fd in self._backlog:
                    self._check_directory()  # the error does not apply to a new directory
                    self._stop_accepting()
                    call = _Call(fd, self._notices)
                    await call.request()
                    await call.reply("error", error)
            return error.exit_code

    def _read_control(self, token: trio.lowlevel.TrioToken) -> None:
        """Accept calls. This is a thread so that it notices the host's exit even if a step blocks the event loop."""
        with suppress(trio.RunFinishedError):
            with suppress(ConnectionError):
                while (message := socket.recv_fds(self._control, 1, 1))[0]:
                    if message[0] == RETIRE:
                        self._idle_seconds = 0.0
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
        """Serve calls until the control socket closes. If the owner exits, the host repeats its calls."""
        session, answered = Session(service, self._location, self._runs), self._answered
        if self._directory is None and not self._location.is_remote:
            self._directory = os.open(self._location.data, os.O_RDONLY)
        try:
            async with trio.open_nursery() as monitor:
                if not self._is_closing.is_set():
                    await session.resume_runs(self._notices.append)
                monitor.start_soon(self._monitor, session)
                async with trio.open_nursery() as calls:
                    async for fd in self._backlog:
                        self._check_directory()
                        calls.start_soon(self._handle, session, _Call(fd, self._notices))
                    for scope in self._waits:
                        scope.cancel()
                    calls.cancel_scope.relative_deadline = HOOK_SECONDS
                monitor.cancel_scope.cancel()
        except ExceptionGroup as group:
            if isinstance(error := _first_error(group), Unreachable):
                error.sent |= self._answered > answered  # this owner was responsive, so the next one gets a new timeout
            raise error from None
        return await self._exit_code(service)

    async def _exit_code(self, service: Service) -> int:
        """Choose whether `with_service` waits for the remaining runs and hooks, or interrupts them."""
        live = service.all_live_runs() if isinstance(service, LocalService) else ()
        active = {run.run_id for run in live if not run.paused and run.waiting is None and HOOK_MARK not in run.run_id}
        if active - {stored_name(self._location.namespace, run_id) for run_id in self._runs}:
            with suppress(OSError):
                self._control.send(DETACHED)
        elif active:
            return exit_codes.INTERRUPTED
        return exit_codes.SUCCEEDED

    def _check_directory(self) -> None:
        """Exit if the data directory was deleted or replaced, without cleaning up what may belong to a new owner."""
        with suppress(FileNotFoundError):
            if self._directory is None or os.path.samestat(os.fstat(self._directory), os.stat(self._location.data)):
                return
        os._exit(exit_codes.INTERRUPTED)

    async def _monitor(self, session: Session) -> None:
        """Stop when idle. Polling also reveals that the owner has exited, so that this process can take over."""
        while True:
            await trio.sleep(POLL_SECONDS)
            self._check_directory()
            if await session.has_unfinished_runs() or self._calls:
                self._used_at = time.monotonic()
            elif time.monotonic() - self._used_at >= self._idle_seconds:
                self._stop_accepting()

    async def _handle(self, session: Session, call: _Call) -> None:
        self._calls += 1
        try:
            if (request := await call.request()) is not None:
                await self._dispatch(session, call, *request)
                self._answered += 1
        except Exception as raised:
            error = _first_error(raised)
            if isinstance(error, Unreachable) and not self._location.is_remote:
                raise
            if not isinstance(error, (GraftError, TimeoutError)):
                error = GraftError(f"internal error in the engine process: {error!r}", hint=traceback.format_exc())
            await call.reply("error", error)
        finally:
            call.stream.socket.close()
            self._calls, self._used_at = self._calls - 1, time.monotonic()

    async def _dispatch(self, session: Session, call: _Call, method: str, arguments: tuple[Any, ...]) -> None:
        if method in Session.WAITS and self._is_closing.is_set():
            return
        async with trio.open_nursery() as nursery:
            if method in Session.WAITS:
                self._waits.add(nursery.cancel_scope)
                nursery.start_soon(call.cancel_when_closed, nursery.cancel_scope)
            try:
                await call.reply("result", await getattr(session, method)(call.reply, *arguments))
            finally:
                self._waits.discard(nursery.cancel_scope)
            nursery.cancel_scope.cancel()


def _first_error(error: Exception) -> Exception:
    return _first_error(error.exceptions[0]) if isinstance(error, ExceptionGroup) else error


def main() -> None:
    sys.argv[:] = ["graft", "library"]  # recorded in the lock file, where other processes read it
    sys.setswitchinterval(SWITCH_SECONDS)
    control, buffer = take_channel(), bytearray()
    control.setblocking(True)
    while (location := pop_message(buffer)) is None:
        buffer += control.recv(1) or sys.exit()  # reading further would discard the socket of the first call
    with suppress(KeyboardInterrupt), Interrupts() as interrupts:
        run_in_loop(lambda: _Engine(control, location).run(interrupts), interrupts)
    signal.alarm(math.ceil(BLOCKED_SECONDS))  # a thread that a task left behind must not keep the host waiting
