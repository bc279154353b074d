"""A client connection that never waits, so that a thread or any event loop can drive it, and hand it to another.

Its driver calls `advance`, and then waits for what `interest` names. All state is here, even while it connects.
"""

from __future__ import annotations

import errno
import math
import socket
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from graft.errors import GraftError, Unreachable
from graft.platform.sockets import socket_address
from graft.transport.alerts import alert_name
from graft.transport.bare_http2 import BareHttp2
from graft.transport.connections import (
    CLIENT_SOCKETS,
    CLOSED_IN_HANDSHAKE,
    FALLBACK_SECONDS,
    READ_BYTES,
    Address,
    TlsSession,
    cannot_connect,
    check_member,
    connect_error,
    connect_timed_out,
    handshake_error,
    look_up,
    parse_address,
    set_no_delay,
)
from graft.transport.headers import SupersededClusters
from graft.transport.limits import Limits

if TYPE_CHECKING:
    from graft.security.tls import ClientSecurity


class BareConnection:
    """A connection to `address`. It is not thread-safe.

    Attributes:
        http2: The calls, which can be opened at once. Their bytes leave when it `is_ready`.
        error: The reason for which it has failed. It then only needs to be closed.
    """

    def __init__(
        self, address: str, security: ClientSecurity | None, limits: Limits, superseded: SupersededClusters
    ) -> None:
        self.address = address
        self.http2 = BareHttp2(address, limits, superseded)
        self.is_ready = False
        self.error: GraftError | None = None
        self._security = security
        self._limits = limits
        self._socket: socket.socket | None = None
        self._is_connecting = False  # True while the kernel does
        self._tls: TlsSession | None = None
        self._unsent = bytearray()
        self._ready_by = time.monotonic() + limits.connect_timeout_seconds
        self._steps = self._connect()

    def interest(self) -> tuple[int, bool] | None:
        """Return the descriptor to wait for and whether to wait until it is writable, or None to poll."""
        if self._socket is None or self.error is not None:
            return None
        return self._socket.fileno(), self._is_connecting or bool(self._unsent)

    def advance(self) -> None:
        """Do all that is possible without waiting."""
        if self.error is not None:
            return
        try:
            if self.is_ready:
                self._receive()
            else:
                next(self._steps, None)
        except GraftError as error:
            self.error = error
        except OSError as error:
            self._fail(error)
        except ValueError as error:
            self._fail(OSError(f"invalid HTTP/2: {error}"))
        if not self.is_ready and self.error is None and time.monotonic() > self._ready_by:
            self.error = connect_timed_out(self.address, self._limits)
        self.flush()

    def flush(self) -> None:
        """Send what the calls have queued, as far as the server and the kernel accept it."""
        if not self.is_ready or self.error is not None:
            return
        self.http2.flush()
        try:
            self._send(self.http2.outgoing)
        except OSError as error:
            self._fail(error)
        self.http2.outgoing.clear()

    def close(self) -> None:
        """Close the socket without a word to the server, since a forked process may share it."""
        if self.error is None:
            self._fail(OSError("the connection is closed"))
        if self._socket is not None:
            self._socket.close()

    def _fail(self, error: OSError) -> None:
        if self.is_ready:
            self.error = Unreachable(f"{self.address}: {error.strerror or error}", address=self.address)
        else:
            self.error = connect_error(error, self.address, self._certificate)

    @property
    def _certificate(self) -> str:
        return "" if self._security is None else str(self._security.files.certificate)

    # Bytes

    def _send(self, data: bytes | bytearray) -> None:
        assert self._socket is not None
        if data:
            self._unsent += data if self._tls is None else self._tls.encrypt(bytes(data))
        if self._unsent:
            try:
                del self._unsent[: self._socket.send(self._unsent)]
            except BlockingIOError:
                return

    def _read(self, at_end: str) -> bytes:
        assert self._socket is not None
        try:
            data = self._socket.recv(READ_BYTES // 4)  # The allocator maps a larger buffer anew for each call.
        except BlockingIOError:
            return b""
        if not data:
            raise ConnectionResetError(at_end)
        return data

    def _receive(self) -> None:
        data = self._read("Connection lost")
        if self._tls is None:
            self.http2.receive(data)
            return
        self.http2.receive(self._tls.decrypt(data))
        self._unsent += self._tls.outgoing()
        if self._tls.at_eof:
            raise ConnectionResetError("Connection lost")

    # Connecting. Each generator yields where it would block.

    def _connect(self) -> Iterator[None]:
        address = parse_address(self.address)
        if address.path:
            with socket_address(Path(address.path)) as path:
                yield from self._dial(socket.AF_UNIX, 0, path, math.inf)
        else:
            context = None if self._security is None else (yield from _in_thread(self._security.current))
            yield from self._dial_host(address)
            if context is not None:
                yield from self._shake_hands(TlsSession(context, address.host, server_side=False))
        yield from self._exchange_prefaces()
        self.is_ready = True

    def _dial_host(self, address: Address) -> Iterator[None]:
        targets: Sequence[tuple[Any, ...]] = ()
        with suppress(socket.gaierror):
            targets = look_up(address, socket.AI_NUMERICHOST)
        if not targets:
            targets = yield from _in_thread(lambda: look_up(address))
        for family, _, protocol, _, target in targets[:-1]:
            with suppress(OSError):
                yield from self._dial(family, protocol, target, time.monotonic() + FALLBACK_SECONDS)
                return
        family, _, protocol, _, target = targets[-1]
        yield from self._dial(family, protocol, target, math.inf)

    def _dial(self, family: int, protocol: int, target: Any, deadline: float) -> Iterator[None]:
        while True:
            sock = self._socket = socket.socket(family, socket.SOCK_STREAM, protocol)
            CLIENT_SOCKETS.add(sock)
            sock.setblocking(False)
            set_no_delay(sock)
            code = sock.connect_ex(target)
            self._is_connecting = True
            while code in (errno.EINPROGRESS, errno.EALREADY):
                yield
                code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) or sock.connect_ex(target)
                if code == errno.EALREADY and time.monotonic() > deadline:
                    code = errno.ETIMEDOUT
            self._is_connecting = False
            if code in (0, errno.EISCONN):
                return
            self._socket = None
            sock.close()
            if code != errno.EAGAIN:
                raise cannot_connect(code)
            yield  # The backlog of a Unix socket is full.

    def _shake_hands(self, tls: TlsSession) -> Iterator[None]:
        assert self._security is not None
        self._tls = tls
        data = b""
        while True:
            try:
                is_complete = tls.continue_handshake(data)
            finally:
                self._unsent += tls.outgoing()  # After a failure, this is the alert.
                with suppress(OSError):  # The next read reports it.
                    self._send(b"")
            if is_complete:
                break
            yield
            data = self._read(CLOSED_IN_HANDSHAKE)
        check_member(tls, self._security.cluster)

    def _exchange_prefaces(self) -> Iterator[None]:
        data = self.http2.preface()
        alert = ""
        problems = []
        try:
            while True:
                with suppress(ConnectionError):  # The server may have explained why it has closed the connection.
                    self._send(data)
                data = b""
                self._receive()
                if self.http2.certificate_rejection is not None:
                    break
                if self.http2.is_ready:
                    return
                yield
        except ssl.SSLError as error:
            alert = alert_name(error)
            problems.append(f"TLS failed: {error.reason or error}")
        except ValueError as error:
            problems.append(f"invalid HTTP/2: {error}")
        except ConnectionError:
            pass
        raise handshake_error(self.http2.certificate_rejection, alert, problems, self._certificate)


def _in_thread[T](function: Callable[[], T]) -> Generator[None, None, T]:
    """Call a function that may block in a temporary thread, which is abandoned if the connection is."""
    result: Future[T] = Future()

    def call() -> None:
        try:
            result.set_result(function())
        except Exception as error:
            result.set_exception(error)

    thread = threading.Thread(target=call, name="graft connect", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # An exit handler cannot start threads.
        call()
    while thread.is_alive():
        yield
    return result.result()
