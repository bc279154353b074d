"""Transfer of a large file between members over a dedicated TLS connection.

::

    receiver  --- SHA-256, 64 hex digits -->  sender
    receiver  <---- content, then close ----  sender

The connection shares the gRPC port and certificates, and is selected by ALPN. It bypasses gRPC because pure-Python
HTTP/2 costs more than reading, encrypting, decrypting, hashing and writing the file combined.

There is no length or status: the receiver detects missing, truncated and corrupt content by its hash.

Each side works in a thread to keep the event loop free for Raft, and waits through Trio to stay cancellable.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio

from graft.errors import Unreachable
from graft.security.tls import ClientSecurity
from graft.transport.connections import READ_BYTES, Address, check_member, parse_address
from graft.transport.limits import Limits
from graft.transport.sockets import Tls, dial, receive, send_all

DIGEST_LENGTH: Final = 64

FileReader = Callable[[str], Iterator[bytes]]
"""A blocking reader that yields a file's chunks by SHA-256, or raises GraftError if it is missing."""


class _BlockingConnection:
    """A TLS connection for use in a Trio worker thread. Raises OSError, or TooSlowError if it stalls."""

    def __init__(self, sock: socket.socket, tls: Tls, limits: Limits) -> None:
        self._socket, self._tls, self._limits = sock, tls, limits

    def send(self, data: bytes) -> None:
        rest = memoryview(self._tls.encrypt(data))
        while rest:
            rest = rest[self._when_ready(trio.lowlevel.wait_writable, self._socket.send, rest) :]

    def chunks(self) -> Iterator[bytes]:
        """Yield chunks until the connection closes or fails."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, READ_BYTES)  # avoid a wake-up per packet
        with suppress(OSError, trio.TooSlowError):
            while data := self._when_ready(trio.lowlevel.wait_readable, self._socket.recv, READ_BYTES):
                yield self._tls.decrypt(data)

    def _when_ready[T](
        self, ready: Callable[[Any], Awaitable[None]], operation: Callable[[Any], T], argument: Any
    ) -> T:
        trio.from_thread.check_cancelled()
        while True:
            try:
                return operation(argument)
            except BlockingIOError, InterruptedError:
                trio.from_thread.run(self._wait, ready)

    async def _wait(self, ready: Callable[[Any], Awaitable[None]]) -> None:
        with trio.fail_after(self._limits.stall_seconds):
            await ready(self._socket)


@asynccontextmanager
async def open_file(
    address: str, sha256: str, security: ClientSecurity, limits: Limits
) -> AsyncIterator[Iterator[bytes]]:
    """Request a file from a member, and yield an iterator of chunks to consume in a Trio worker thread.

    `security` must use the `FILES` protocol. Raises Unreachable or Denied.
    """
    try:
        with trio.fail_after(limits.connect_timeout_seconds):
            sock, tls = await _request_file(parse_address(address), sha256, security)
    except (OSError, trio.TooSlowError) as error:
        raise Unreachable(f"{address}: {str(error) or 'timed out'}", address=address) from None
    with sock:
        yield _BlockingConnection(sock, tls, limits).chunks()


async def _request_file(address: Address, sha256: str, security: ClientSecurity) -> tuple[socket.socket, Tls]:
    sock = await dial(address)
    try:
        tls = Tls(security.current(), address.host, server_side=False)
        await tls.handshake(sock)
        check_member(tls, security.cluster)
        await send_all(sock, tls.encrypt(sha256.encode()))
    except BaseException:
        sock.close()
        raise
    return sock, tls


async def send_file(sock: socket.socket, tls: Tls, read: FileReader, limits: Limits) -> None:
    """Serve the connection's single request. Raises OSError, TooSlowError or any error from `read`."""
    with trio.fail_after(limits.connect_timeout_seconds):
        digest = tls.decrypt(b"")  # data that arrived with the end of the handshake
        while len(digest) < DIGEST_LENGTH:
            if not (data := await receive(sock, READ_BYTES)):
                return
            digest += tls.decrypt(data)

    def send() -> None:
        connection = _BlockingConnection(sock, tls, limits)
        for chunk in read(digest.decode("ascii", "replace")):
            connection.send(chunk)

    # Use a separate limiter so that slow receivers cannot exhaust the shared thread pool.
    await trio.to_thread.run_sync(send, limiter=trio.CapacityLimiter(1))
