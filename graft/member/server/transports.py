"""Selection and loading of a member's custom transport."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from importlib import metadata
from typing import Final

from graft.config import Settings
from graft.config.settings import TCP
from graft.errors import UsageError
from graft.transport.custom import Relay, StreamTransport, use_transport

GROUP: Final = "graft.transports"

OpenTransport = Callable[[Settings], AbstractAsyncContextManager[StreamTransport]]
"""A function that runs a transport for the duration of a block."""


def load_transport(kind: str) -> OpenTransport | None:
    """Load the plugin for `transport.kind`, or return None for TCP. Raises UsageError."""
    if kind == TCP:
        return None
    plugins = metadata.entry_points(group=GROUP)
    if kind not in plugins.names:
        known = ", ".join(sorted({TCP, *plugins.names}))
        hint = f"expected one of {known}; packages can add others with an entry point in `{GROUP}`"
        raise UsageError(f"unknown transport `{kind}`", hint=hint)
    try:
        plugin: OpenTransport = plugins[kind].load()
    except Exception as error:
        message = f"the transport plugin `{kind}` ({plugins[kind].value}) cannot be loaded: {error!r}"
        raise UsageError(message) from error
    return plugin


@asynccontextmanager
async def open_relay(settings: Settings, override: OpenTransport | None) -> AsyncIterator[Relay | None]:
    """Run the member's custom transport, if it has one, and route the block's connections through it."""
    open_transport = override or load_transport(settings.transport.kind)
    if open_transport is None:
        yield None
        return
    if not (settings.security.cert_file or settings.security.force_plaintext):
        hint = "configure certificates, or set `security.plaintext` and `security.force_plaintext`"
        raise UsageError("without TLS, anyone who can reach the custom transport has full access", hint=hint)
    if not settings.transport.listen_port:
        raise UsageError("a custom transport cannot pick a free port", hint="set `transport.listen_port`")
    manager: object = open_transport(settings)
    if not isinstance(manager, AbstractAsyncContextManager):
        hint = "yield the transport from a function decorated with `contextlib.asynccontextmanager`"
        raise UsageError("the transport plugin did not return an async context manager", hint=hint)
    async with manager as transport, use_transport(transport) as relay:
        yield relay
