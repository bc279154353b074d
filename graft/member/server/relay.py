"""Relaying of the reads that a client directs at another member (`graft.transport.relaying`).

The transport has authorized the caller for the method and the namespace, and the relayed call keeps both. It names no
member, so it is never relayed again.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any

import trio
from attrs import evolve

from graft.errors import NotReady
from graft.security.tls import ClientSecurity
from graft.transport.calls import Caller
from graft.transport.channel import Channel
from graft.transport.channel_pool import ChannelPool
from graft.transport.limits import Limits
from graft.transport.methods import METHODS
from graft.transport.relaying import RELAYED_METHODS


class ReadRelay:
    """The relay of `member`. `addresses` returns the advertised addresses by member."""

    def __init__(
        self,
        member: str,
        addresses: Callable[[], Mapping[str, str]],
        nursery: trio.Nursery,
        security: ClientSecurity | None,
        limits: Limits,
    ) -> None:
        self._member = member
        self._addresses = addresses
        # Clients pace their own retries, and give up before a long backoff would let them reach a recovered member.
        self._channels = ChannelPool(
            nursery, security, evolve(limits, reconnect_max_seconds=limits.reconnect_min_seconds)
        )

    def wrap(self, handlers: Mapping[str, Any]) -> dict[str, Any]:
        """Return the handlers of `Workflows`, which now relay a call that names another member."""
        wrapped = dict(handlers)
        for name in RELAYED_METHODS:
            relay = self._stream if METHODS[f"Workflows/{name}"].server_streaming else self._call
            wrapped[name] = partial(self._route, handlers[name], partial(relay, name))
        return wrapped

    def _route(self, serve: Callable[..., Any], relay: Callable[..., Any], request: Any, caller: Caller) -> Any:
        handler = serve if caller.target in ("", self._member) else relay
        return handler(request, caller)

    async def _call(self, method: str, request: Any, caller: Caller) -> Any:
        async with self._channel_for(caller) as channel:
            return await channel.call("Workflows", method, request)

    async def _stream(self, method: str, request: Any, caller: Caller) -> AsyncGenerator[Any]:
        async with self._channel_for(caller) as channel, channel.stream("Workflows", method, request) as replies:
            async for reply in replies:
                yield reply  # noqa: ASYNC119 - the transport closes it

    def _channel_for(self, caller: Caller) -> AbstractAsyncContextManager[Channel]:
        address = self._addresses().get(caller.target)
        if address is None:
            raise NotReady(f"{self._member} does not know the address of {caller.target[:80]}", hint="try again")
        return self._channels.borrow(address, caller.namespace)
