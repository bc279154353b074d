"""Connections to other members, shared by the calls that a member makes to them and closed once idle."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio
from attrs import Factory, define

from graft.namespaces import DEFAULT_NAMESPACE
from graft.security.tls import ClientSecurity
from graft.transport.channel import Channel, open_channel
from graft.transport.limits import Limits

UNUSED_SECONDS: Final = 60.0  # idle connection timeout


@define(eq=False)
class _Connection:
    """A pooled connection with its reference count and the time of its last release."""

    channel: Channel
    target: tuple[str, str]  # the address and the namespace
    users: int = 0
    left_at: float = Factory(trio.current_time)


class ChannelPool:
    """A pool of channels that live in `nursery`."""

    def __init__(self, nursery: trio.Nursery, security: ClientSecurity | None, limits: Limits) -> None:
        self._nursery = nursery
        self._security = security
        self._limits = limits
        self._connections: list[_Connection] = []
        self._opening = trio.Lock()

    @asynccontextmanager
    async def borrow(self, address: str, namespace: str = DEFAULT_NAMESPACE) -> AsyncIterator[Channel]:
        """Yield a channel for one call at a time."""
        target = address, namespace
        # A stream may last indefinitely, so a busy connection is joined by another long before calls would queue.
        max_users = self._limits.max_calls / 2
        async with self._opening:
            usable = (other for other in self._connections if other.target == target and other.users < max_users)
            connection = next(usable, None) or await self._nursery.start(self._keep_open, address, namespace)
            connection.users += 1
        try:
            yield connection.channel
        finally:
            connection.users -= 1
            connection.left_at = trio.current_time()

    async def _keep_open(  # noqa: ASYNC114 - not started by a context manager
        self, address: str, namespace: str, *, task_status: trio.TaskStatus[_Connection]
    ) -> None:
        async with open_channel(address, security=self._security, limits=self._limits, namespace=namespace) as channel:
            connection = _Connection(channel, (address, namespace))  # the channel reconnects automatically
            self._connections.append(connection)
            try:
                task_status.started(connection)
                while connection.users or trio.current_time() < connection.left_at + UNUSED_SECONDS:  # noqa: ASYNC110
                    await trio.sleep(UNUSED_SECONDS)
            finally:
                self._connections.remove(connection)
