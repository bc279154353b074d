"""The parts of a connection that need no event loop: addresses, TLS, and the errors of an attempt to connect."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Sequence
from typing import Any, Final
from weakref import WeakSet

from attrs import frozen

from graft.errors import Denied, GraftError, Unreachable
from graft.security.identity import Identity, identify
from graft.transport.alerts import alert_name, alert_to_error, decode_rejection
from graft.transport.limits import Limits

READ_BYTES = 256 * 1024
RECORD_BYTES = 16 * 1024  # the TLS record size; a larger read buffer only costs time
FALLBACK_SECONDS = 1.0  # before falling back to a host's next address
BACKLOG_RETRY_SECONDS = 0.01  # retry interval when a Unix socket's backlog is full
CLOSED_IN_HANDSHAKE: Final = "the peer closed the connection during the TLS handshake"

CLIENT_SOCKETS: Final = WeakSet[socket.socket]()


def _close_after_fork() -> None:
    """Close a child's copies of the connections, which would hide the death of its parent from the servers."""
    for sock in list(CLIENT_SOCKETS):
        sock.close()


os.register_at_fork(after_in_child=_close_after_fork)


class TlsSession:
    """A sans-I/O TLS endpoint."""

    def __init__(self, context: ssl.SSLContext, server_hostname: str | None, *, server_side: bool) -> None:
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        name = server_hostname and server_hostname.removesuffix(".")  # certificates omit the trailing dot
        self.object = context.wrap_bio(self._in, self._out, server_side=server_side, server_hostname=name)
        self.at_eof = False  # the peer sent close_notify
        self.peer_certificate: bytes | None = None  # in DER, once the handshake is complete

    def outgoing(self) -> bytes:
        return self._out.read()

    def encrypt(self, data: bytes) -> bytes:
        self.object.write(data)
        return self._out.read()

    def decrypt(self, data: bytes) -> bytes:
        """Feed `data` and return the available plaintext. Raises ssl.SSLError if it is corrupt."""
        if data:
            self._in.write(data)
        chunks = []
        while self._in.pending or self.object.pending():  # avoid empty reads, which are the slowest
            try:
                chunk = self.object.read(RECORD_BYTES)
            except ssl.SSLWantReadError:
                break
            except ssl.SSLZeroReturnError, ssl.SSLEOFError:
                chunk = b""
            if not chunk:
                self.at_eof = True
                break
            chunks.append(chunk)
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def continue_handshake(self, data: bytes) -> bool:
        """Feed `data`, and return whether the handshake is complete. Raises ssl.SSLError."""
        if data:
            self._in.write(data)
        try:
            self.object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        self.peer_certificate = self.object.getpeercert(binary_form=True)
        return True


def check_member(tls: TlsSession, cluster: str, name: str = "") -> Identity:
    """Return the peer's identity. Raises Denied unless it is a member and matches `name`, if given."""
    identity = identify(tls.object.getpeercert(), cluster)
    if "member" not in identity.roles:
        raise Denied(f"{identity.name} is not a member: its certificate may not be used by a server", reason="role")
    if name and identity.name != name:
        raise Denied(f"its certificate belongs to {identity.name}, not to {name}", reason="identity")
    return identity


@frozen
class Address:
    """A parsed `unix:/path`, `host:port` or `[v6]:port` address."""

    host: str
    port: int
    path: str = ""

    def __str__(self) -> str:
        if self.path:
            return f"unix:{self.path}"
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str) -> Address:
    """Parse an address, or raise ValueError."""
    if text.startswith("unix:"):
        path = text.removeprefix("unix:")
        if not path:
            raise ValueError("no path after `unix:`")
        return Address("", 0, path)
    host, colon, port = text.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"`{text}` is not an address: expected HOST:PORT or unix:/PATH")
    return Address(host.removeprefix("[").removesuffix("]"), int(port))


def set_no_delay(sock: socket.socket) -> None:
    if sock.family in (socket.AF_INET, socket.AF_INET6):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def look_up(address: Address, flags: int = 0) -> Sequence[tuple[Any, ...]]:
    """Call `getaddrinfo`, which blocks unless `flags` has `AI_NUMERICHOST`. Raises OSError."""
    try:
        return socket.getaddrinfo(address.host or None, address.port, 0, socket.SOCK_STREAM, socket.IPPROTO_TCP, flags)
    except UnicodeError:  # an empty label, or one longer than 63 characters
        raise OSError(f"{address.host} is not a host name") from None


def cannot_connect(code: int) -> OSError:
    return OSError(code, f"cannot connect: {os.strerror(code).lower()}")


def connect_timed_out(address: str, limits: Limits) -> Unreachable:
    text = f"{address}: connection timed out after {limits.connect_timeout_seconds:g} s"
    return Unreachable(text, address=address, sent=False)


def connect_error(error: OSError, address: str, certificate: str) -> GraftError:
    """Translate the failure of an attempt to connect. `certificate` is the path of the client's, if it has one."""
    if isinstance(error, ssl.SSLCertVerificationError):
        text = f"{address}: its certificate is not trusted: {error.verify_message}"
        return Denied(text, reason="foreign_authority")
    refusal = alert_to_error(alert_name(error), certificate)
    return refusal or Unreachable(f"{address}: {error.strerror or error}", address=address, sent=False)


def handshake_error(rejection: bytes | None, alert: str, problems: Sequence[str], certificate: str) -> Denied | OSError:
    """Return the error for a connection that the server closed before it was ready."""
    if rejection is not None:
        return decode_rejection(rejection, certificate)
    reason = problems[0] if problems else "the server closed the connection immediately"
    if not certificate:
        reason += "; it may require TLS and a client certificate"
    return alert_to_error(alert, certificate) or ConnectionResetError(reason)


def with_address(address: str, text: str) -> str:
    """Prefix an error's text with the address, unless it already starts with it."""
    return text if text.startswith(f"{address}:") else f"{address}: {text}"
