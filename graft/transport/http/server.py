"""Listeners that serve an ASGI application.

`hypercorn.trio.serve` is not used, because it cannot limit connections or reload certificates, and a client that stops
reading blocks its shutdown. Binding is separate from serving, so that an application can be told its own address.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

import trio
from attrs import frozen
from starlette.types import ASGIApp

from graft.errors import GraftError, UsageError
from graft.transport.http.connection import serve_connection
from graft.transport.http.limits import HttpLimits

BACKLOG: Final = 4096


@frozen
class HttpListener:
    """Bound sockets. Clients can connect, but wait until `serve` runs."""

    _listeners: Sequence[trio.SocketListener]
    _nursery: trio.Nursery

    @property
    def addresses(self) -> tuple[str, ...]:
        names = [listener.socket.getsockname()[:2] for listener in self._listeners]
        return tuple(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in names)

    def serve(self, app: ASGIApp, limits: HttpLimits, tls: Callable[[], ssl.SSLContext] | None = None) -> None:
        """Serve `app` in the background. `tls` returns the context for each new connection."""
        slots = trio.Semaphore(limits.connections)

        async def handle(stream: trio.SocketStream) -> None:
            try:
                await serve_connection(stream, app, limits, None if tls is None else tls())
            finally:
                slots.release()

        limited = [_LimitedListener(listener, slots) for listener in self._listeners]
        self._nursery.start_soon(trio.serve_listeners, handle, limited)


@asynccontextmanager
async def open_http(listen: str, setting: str) -> AsyncIterator[HttpListener]:
    """Bind `listen` (HOST:PORT, where port 0 picks a free one). Leaving the block drops all connections at once.

    Raises GraftError if the address is unavailable and UsageError if it is invalid, with a hint to change `setting`.
    """
    host, _, port = listen.rpartition(":")
    if not host or not (port.isascii() and port.isdigit() and len(port) <= 5 and int(port) < 65536):
        raise UsageError(f"{setting} {listen}: expected HOST:PORT", hint="for example, 127.0.0.1:8080")
    try:
        listeners = await trio.open_tcp_listeners(int(port), host=host.strip("[]"), backlog=BACKLOG)
    except (OSError, UnicodeError) as error:  # UnicodeError means an invalid host name
        kind = UsageError if isinstance(error, UnicodeError) else GraftError
        raise kind(
            f"cannot listen on {listen} for HTTP: {getattr(error, 'strerror', None) or error}",
            hint=f"choose another address with `{setting}`",
        ) from error
    try:
        async with trio.open_nursery() as nursery:
            yield HttpListener(listeners, nursery)
            nursery.cancel_scope.cancel()
    finally:
        for listener in listeners:
            listener.socket.close()


@frozen
class _LimitedListener(trio.abc.Listener[trio.SocketStream]):
    """A listener that takes a slot before it accepts a connection. The handler releases the slot."""

    listener: trio.SocketListener
    slots: trio.Semaphore

    async def accept(self) -> trio.SocketStream:
        await self.slots.acquire()
        try:
            return await self.listener.accept()
        except BaseException:
            self.slots.release()
            raise

    async def aclose(self) -> None:
        await self.listener.aclose()
