"""The `connect_timeout` of a call: a bound on the time for which the servers respond to nothing.

A deadline for the whole call would also end a healthy wait or a long upload. Shorter timeouts in the client would need
a connection for each value, and would add up over addresses and requests. So slow calls share a probe instead. It
outlives them, which lets the client fail over from a silent member even if every caller gives up before that.

A caller's `timeout` uses the same probe, so that `result(timeout=0)` can still fetch a result from a healthy server.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import NoReturn

import trio

from graft.api.protocol import Service
from graft.client.failover import is_transient
from graft.client.streams import open_background_nursery
from graft.errors import GraftError
from graft.sdk.outages import (
    PROBED_RUN,
    PROBES_PER_TIMEOUT,
    REPEAT_SECONDS,
    RESPONSE_SECONDS,
    connect_timeout_error,
    no_response_error,
)
from graft.utilities.exception_groups import first_error


class Reachability:
    """The time at which a cluster last responded. Probes run in `nursery`."""

    def __init__(self, service: Service, servers: Sequence[str], nursery: trio.Nursery) -> None:
        self._service = service
        self._servers = servers
        self._nursery = nursery
        self._responded_at = -math.inf
        self._is_probing = False

    async def call[T](self, function: Callable[[], Awaitable[T]], seconds: float) -> T:
        """Call an idempotent function. Raises Unreachable once the cluster has not responded for `seconds`."""
        deadline = trio.current_time() + seconds
        errors: list[GraftError] = []
        async with open_background_nursery() as nursery:
            nursery.start_soon(self._watch, seconds, errors)
            while True:
                try:
                    result = await function()
                except Exception as raised:
                    error = first_error(raised)
                    if not (isinstance(error, GraftError) and is_transient(error)):
                        raise
                    # The client's own retries may end before the bound. A cluster that responds to probes, but keeps
                    # failing this call, must not hold it forever.
                    if errors and trio.current_time() >= deadline:
                        raise
                    if not errors:
                        deadline = trio.current_time() + seconds
                    errors.append(error)
                else:
                    self._responded_at = trio.current_time()
                    return result
                await trio.sleep(REPEAT_SECONDS)

    async def call_within[T](self, function: Callable[[], Awaitable[T]], seconds: float) -> T:
        """Call a function. Raises NoResponse if `seconds` have passed and the cluster does not respond."""
        async with open_background_nursery() as nursery:
            nursery.start_soon(self._watch_deadline, seconds)
            return await function()

    async def _watch_deadline(self, seconds: float) -> NoReturn:
        await trio.sleep(max(0.0, seconds - RESPONSE_SECONDS))
        await self._wait_for_silence(RESPONSE_SECONDS)
        raise no_response_error(self._servers)

    async def _wait_for_silence(self, seconds: float) -> None:
        called_at = trio.current_time()
        interval = seconds / PROBES_PER_TIMEOUT
        while (silence := trio.current_time() - max(called_at, self._responded_at)) < seconds:
            if silence < interval:
                await trio.sleep(interval - silence)
                continue
            if not self._is_probing:
                self._is_probing = True
                self._nursery.start_soon(self._probe)
            await trio.sleep(min(interval, seconds - silence))

    async def _watch(self, seconds: float, errors: Sequence[GraftError]) -> NoReturn:
        await self._wait_for_silence(seconds)
        if errors:
            raise errors[-1]
        raise connect_timeout_error(self._servers, seconds)

    async def _probe(self) -> None:
        try:
            await self._service.summary(PROBED_RUN)
        except GraftError as error:
            if is_transient(error):
                return
        finally:
            self._is_probing = False
        self._responded_at = trio.current_time()
