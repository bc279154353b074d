"""Custom transports, which replace TCP with another source of byte streams.

TLS, authentication and gRPC run on top of each stream, so a plugin carries all of a member's traffic and need not be
trusted. A message-level interface was rejected because each plugin would have to authenticate members itself.

The built-in stack works on sockets for speed, so each stream is relayed through a socket pair.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any, Final, Protocol

import trio
from trio.abc import Listener, Stream

from graft.transport.connections import READ_BYTES
from graft.transport.limits import Limits
from graft.transport.sockets import CUSTOM_DIAL, LINGER_SECONDS

log = logging.getLogger(__name__)

DISCONNECTED: Final = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)
STALL_SECONDS: Final = Limits().stall_seconds


class StreamTransport(Protocol):
    """A source of reliable, ordered byte streams. Addresses have the form `host:port`, and it defines their meaning."""

    async def connect(self, address: str) -> Stream:
        """Open a stream to the listener at `address`. Raises OSError if it is unreachable."""
        ...

    async def listen(self, address: str) -> Listener[Any]:
        """Start accepting streams at `address`. Raises OSError if it is in use."""
        ...


@asynccontextmanager
async def use_transport(transport: StreamTransport) -> AsyncIterator[Relay]:
    """Make the block's `Client` connections through `transport`, except those to `unix:` addresses."""
    failure: Exception | None = None  # re-raised outside the nursery, to avoid an exception group
    async with trio.open_nursery() as nursery:
        relay = Relay(transport, nursery)
        token = CUSTOM_DIAL.set(relay.dial)
        try:
            yield relay
        except Exception as error:
            failure = error
        finally:
            CUSTOM_DIAL.reset(token)
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


class Relay:
    """An adapter from a transport's streams to non-blocking sockets."""

    def __init__(self, transport: StreamTransport, nursery: trio.Nursery) -> None:
        self._transport, self._nursery = transport, nursery

    async def dial(self, address: str) -> socket.socket:
        return await self._attach(await self._transport.connect(address))

    async def listen(self, address: str, serve: Callable[[socket.socket, str], None]) -> None:
        """Start passing incoming connections to `serve`, each with a name for the audit log."""
        numbers = count(1)

        async def accept(stream: Stream) -> None:
            with suppress(OSError):  # out of file descriptors; the peer reconnects
                inner, outer = _socket_pair()
                serve(inner, f"transport:{next(numbers)}")
                await _relay(stream, outer)

        self._nursery.start_soon(trio.serve_listeners, accept, [await self._transport.listen(address)])

    async def _attach(self, stream: Stream) -> socket.socket:
        try:
            inner, outer = _socket_pair()
        except OSError:
            await trio.aclose_forcefully(stream)
            raise
        self._nursery.start_soon(_relay, stream, outer)
        return inner


def _socket_pair() -> tuple[socket.socket, Stream]:
    inner, outer = socket.socketpair()
    inner.setblocking(False)
    return inner, trio.SocketStream(trio.socket.from_stdlib_socket(outer))


async def _relay(remote: Stream, local: Stream) -> None:
    """Copy in both directions until either side closes. An error in the plugin ends only this connection."""
    try:
        with suppress(*DISCONNECTED):
            async with remote, local, trio.open_nursery() as nursery:
                nursery.start_soon(_copy, remote, local, nursery.cancel_scope)
                nursery.start_soon(_copy, local, remote, nursery.cancel_scope)
    except Exception:
        log.exception("error in the custom transport")


async def _copy(source: Stream, target: Stream, connection: trio.CancelScope) -> None:
    with suppress(*DISCONNECTED):
        while data := await source.receive_some(READ_BYTES):
            try:
                with trio.fail_after(STALL_SECONDS):
                    await target.send_all(data)
            except (*DISCONNECTED, trio.TooSlowError):  # what `target` sent before it closed may still be in transit
                connection.deadline = trio.current_time() + LINGER_SECONDS
                return
    connection.cancel()
