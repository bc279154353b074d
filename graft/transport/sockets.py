"""An asyncio transport for grpclib, implemented on Trio.

trio-asyncio's sockets take three scheduler iterations per read and use asyncio's TLS, which hides why a certificate was
rejected and cannot swap certificates between connections. Here a single Trio task reads, and writes go straight to the
kernel unless its buffer is full.
"""

from __future__ import annotations

import asyncio
import errno
import math
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Protocol

import trio

from graft.platform.sockets import peer_credentials
from graft.platform.system import user_name
from graft.security.tls import ClientSecurity, Contexts
from graft.transport.connections import (
    BACKLOG_RETRY_SECONDS,
    CLOSED_IN_HANDSHAKE,
    FALLBACK_SECONDS,
    READ_BYTES,
    Address,
    TlsSession,
    cannot_connect,
    look_up,
    set_no_delay,
)
from graft.transport.limits import Limits

HIGH_WATER, LOW_WATER = 1024 * 1024, 256 * 1024  # unsent bytes at which writers pause and resume
ALERT_SECONDS = 1.0  # timeout for sending a TLS alert
MAX_DRAIN_READS = 8  # maximum reads when draining a rejected client
LINGER_SECONDS = 2.0  # timeout for flushing on close
REVOCATION_SECONDS = 1.0  # interval between checks of an open connection

CUSTOM_DIAL: ContextVar[Callable[[str], Awaitable[socket.socket]] | None] = ContextVar("custom_dial", default=None)
"""The replacement for TCP within `graft.transport.custom.use_transport`."""


def peer_process(sock: socket.socket) -> tuple[str, int]:
    """Return the user and PID at the other end of a connected Unix socket, as the kernel knows it."""
    uid, pid = peer_credentials(sock)
    return user_name(uid), pid


class Tls(TlsSession):
    """A TLS endpoint whose handshake runs on Trio."""

    async def handshake(self, sock: socket.socket) -> None:
        """Perform the handshake. On failure, send any pending alert and raise OSError or ssl.SSLError."""
        failure: ssl.SSLError | None = None
        done = False
        data = b""
        while not done:
            try:
                done = self.continue_handshake(data)
            except ssl.SSLError as error:
                failure = error
            with trio.move_on_after(math.inf if failure is None else ALERT_SECONDS):
                await send_all(sock, self.outgoing())
            if failure is not None:
                raise failure
            if not done:
                data = await receive(sock, READ_BYTES)
                if not data:
                    raise ConnectionResetError(CLOSED_IN_HANDSHAKE)


async def receive(sock: socket.socket, size: int) -> bytes:
    """Wait for data and return up to `size` bytes. Raises OSError."""
    while True:
        await trio.lowlevel.wait_readable(sock)
        try:
            return sock.recv(size)
        except BlockingIOError, InterruptedError:
            pass


async def send_all(sock: socket.socket, data: bytes) -> None:
    view = memoryview(data)
    while view:
        try:
            view = view[sock.send(view) :]
        except BlockingIOError, InterruptedError:
            await trio.lowlevel.wait_writable(sock)


async def linger(sock: socket.socket, last: bytes = b"") -> None:
    """Send `last`, then briefly drain the socket so that the peer can read it.

    Closing with unread input would reset the connection and discard the outgoing data.
    """
    with trio.move_on_after(ALERT_SECONDS), suppress(OSError):
        await send_all(sock, last)
        sock.shutdown(socket.SHUT_WR)
        for _ in range(MAX_DRAIN_READS):
            if not await receive(sock, READ_BYTES):
                break


class ByteProtocol(Protocol):
    """The receiver of a transport's bytes: the part of asyncio's `Protocol` that grpclib implements."""

    def connection_made(self, transport: Any) -> None: ...
    def data_received(self, data: bytes) -> None: ...
    def pause_writing(self) -> None: ...
    def resume_writing(self) -> None: ...
    def connection_lost(self, exc: BaseException | None) -> None: ...


class SocketTransport(asyncio.Transport):
    """A transport whose `run` task owns the socket, and closes it on EOF, error, `close` or cancellation.

    With the `security` of an outgoing connection, it also closes when the server's certificate is revoked.
    """

    def __init__(
        self, sock: socket.socket, tls: Tls | None, limits: Limits, address: str, security: ClientSecurity | None = None
    ) -> None:
        super().__init__()
        self._security = security
        self.address = address
        self.unsent_since: float | None = None  # when the oldest unsent byte was written, in Trio's time
        self._socket, self._tls, self._limits = sock, tls, limits
        self._unsent = bytearray()
        self._scope = trio.CancelScope()  # cancels `run`
        self._nursery: trio.Nursery | None = None
        self._protocol: ByteProtocol | None = None
        self._closing = self._paused = False
        self._error: BaseException | None = None

    async def run(self, protocol: ByteProtocol) -> None:
        self._protocol = protocol
        try:
            with self._scope:
                async with trio.open_nursery() as self._nursery:
                    protocol.connection_made(self)
                    # Data that arrived with the end of the handshake is buffered in the TLS object.
                    if self._tls is not None:
                        self._feed(b"")
                        if self._security is not None and self._security.files.crl is not None:
                            self.start_soon(partial(self._abort_when_revoked, self._tls, self._security.contexts))
                    try:
                        await self._read()
                    finally:
                        self._closing = True  # set first, since a write may arrive while the nursery is closing
                    self._scope.cancel()
        except* OSError as group:  # reported through `connection_lost`
            self._error = group.exceptions[0]
        finally:
            self._closing = True
            self._socket.close()
            protocol.connection_lost(self._error)

    def start_soon(self, function: Callable[[], Awaitable[None]]) -> None:
        """Start a task that is cancelled when the transport closes."""
        assert self._nursery is not None
        self._nursery.start_soon(function)

    async def _abort_when_revoked(self, tls: Tls, contexts: Contexts) -> None:
        while not contexts.is_revoked(tls.peer_certificate):  # noqa: ASYNC110 - the file must be polled
            await trio.sleep(REVOCATION_SECONDS)
        self._abort(ConnectionAbortedError("its certificate was revoked"))

    async def _read(self) -> None:
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            try:
                data = self._socket.recv(READ_BYTES)
            except BlockingIOError, InterruptedError:
                continue
            if not data or not self._feed(data):
                return

    def _feed(self, data: bytes) -> bool:
        """Pass incoming data to the protocol. Return False at the end of the TLS stream."""
        assert self._protocol is not None
        if self._tls is None:
            self._protocol.data_received(data)
            return True
        plain = self._tls.decrypt(data)
        outgoing = self._tls.outgoing()
        if outgoing:
            self._send(outgoing)
        if plain:
            self._protocol.data_received(plain)
        return not self._tls.at_eof

    # asyncio.Transport interface

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._closing and data:
            self._send(bytes(data) if self._tls is None else self._tls.encrypt(bytes(data)))

    def _send(self, data: bytes) -> None:
        if not self._unsent:
            try:
                sent = self._socket.send(data)
            except BlockingIOError, InterruptedError:
                sent = 0
            except OSError as error:
                return self._abort(error)
            if sent == len(data):
                return
            data = data[sent:]
            self.unsent_since = trio.current_time()
            self.start_soon(self._drain)
        self._unsent += data
        if len(self._unsent) > self._limits.max_unsent_bytes:
            return self._abort(ConnectionError("the peer is not reading"))
        if len(self._unsent) > HIGH_WATER and not self._paused:
            self._paused = True
            assert self._protocol is not None
            self._protocol.pause_writing()

    async def _drain(self) -> None:
        while self._unsent:
            await trio.lowlevel.wait_writable(self._socket)
            try:
                sent = self._socket.send(memoryview(self._unsent)[:READ_BYTES])
            except BlockingIOError, InterruptedError:
                continue
            del self._unsent[:sent]
            self.unsent_since = trio.current_time() if self._unsent else None
            if self._paused and len(self._unsent) < LOW_WATER:
                self._paused = False
                assert self._protocol is not None
                self._protocol.resume_writing()
        if self._closing:
            self._scope.cancel()

    def close(self) -> None:
        """Close the transport, flushing pending writes for up to LINGER_SECONDS."""
        if self._closing:
            return
        self._closing = True
        if self._tls is not None and not self._tls.at_eof:
            with suppress(ssl.SSLError):  # our close_notify is written; do not wait for the peer's
                self._tls.object.unwrap()
            self._send(self._tls.outgoing())
        if not self._unsent:
            self._scope.cancel()
        else:
            self._scope.deadline = trio.current_time() + LINGER_SECONDS

    def abort(self) -> None:
        self._abort(ConnectionAbortedError("closed locally"))

    def _abort(self, error: BaseException) -> None:
        self._error = self._error or error
        self._closing = True
        self._scope.cancel()

    def is_closing(self) -> bool:
        return self._closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "ssl_object" and self._tls is not None:
            return self._tls.object
        return self.address if name == "peername" else default


# ---- addresses -----------------------------------------------------------------------------------------------------


async def resolve(address: Address, *, passive: bool = False) -> Sequence[tuple[Any, ...]]:
    """Resolve `address` with `getaddrinfo`. Raises OSError."""
    flags = socket.AI_PASSIVE if passive else 0
    with suppress(socket.gaierror):
        return look_up(address, flags | socket.AI_NUMERICHOST)
    # Avoid Trio's resolver: during a DNS outage, blocked lookups would exhaust the shared thread pool.
    limiter = trio.CapacityLimiter(1)
    return await trio.to_thread.run_sync(look_up, address, flags, abandon_on_cancel=True, limiter=limiter)


async def dial(address: Address) -> socket.socket:
    """Return a connected, non-blocking socket with TCP_NODELAY. Raises the OSError of the last address tried."""
    if address.path:
        return await _connect(socket.AF_UNIX, 0, address.path)
    if (custom_dial := CUSTOM_DIAL.get()) is not None:
        return await custom_dial(str(address))
    error: OSError = OSError(f"{address} cannot be resolved")
    targets = list(await resolve(address))
    while targets:
        family, _, proto, _, target = targets.pop(0)
        with trio.move_on_after(FALLBACK_SECONDS if targets else math.inf):  # a dead host never responds
            try:
                return await _connect(family, proto, target)
            except OSError as problem:
                error = problem
    raise error


async def _connect(family: int, proto: int, target: Any) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM, proto)
    try:
        sock.setblocking(False)
        set_no_delay(sock)
        while (code := sock.connect_ex(target)) == errno.EAGAIN:  # noqa: ASYNC110 - the backlog must be polled
            await trio.sleep(BACKLOG_RETRY_SECONDS)
        if code in (0, errno.EINPROGRESS):
            await trio.lowlevel.wait_writable(sock)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise cannot_connect(code)
    except BaseException:
        sock.close()
        raise
    return sock


async def wait_any(*events: trio.Event) -> None:
    """Wait until any of `events` is set."""
    async with trio.open_nursery() as nursery:

        async def wait(event: trio.Event) -> None:
            await event.wait()
            nursery.cancel_scope.cancel()

        for event in events:
            nursery.start_soon(wait, event)
