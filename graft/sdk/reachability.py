"""The `connect_timeout` of a call: a bound on the time for which the servers respond to nothing.

A deadline for the whole call would also end a healthy wait or a long upload. Shorter timeouts in the client would need
a connection for each value, and would add up over addresses and requests. So slow calls share a probe instead. It
outlives them, which lets the client fail over from a silent member even if every caller gives up before that.

A caller's `timeout` uses the same probe, so that `result(timeout=0)` can still fetch a result from a healthy server.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NoReturn, TypeVar

import trio

from graft.api.protocol import Service
from graft.client.failover import is_transient
from graft.client.streams import open_background_nursery
from graft.errors import GraftError, Unreachable
from graft.sdk.messages import NoResponse, first_error

T = TypeVar("T")

PROBES_PER_TIMEOUT: Final = 4
PROBED_RUN: Final = "connection-probe"  # Every caller may read a run, and a missing one is a response too.
REPEAT_SECONDS: Final = 1.0  # before a call that the client has given up is repeated
RESPONSE_SECONDS: Final = 1.0  # that servers have to respond, however short a `timeout` is


class Reachability:
    """The time at which a cluster last responded. Probes run in `nursery`."""

    def __init__(self, service: Service, servers: Sequence[str], nursery: trio.Nursery) -> None:
        self._service = service
        self._servers = servers
        self._nursery = nursery
        self._responded_at = -math.inf
        self._is_probing = False

    async def call(self, function: Callable[[], Awaitable[T]], seconds: float) -> T:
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

    async def call_within(self, function: Callable[[], Awaitable[T]], seconds: float) -> T:
        """Call a function. Raises NoResponse if `seconds` have passed and the cluster does not respond."""
        async with open_background_nursery() as nursery:
            nursery.start_soon(self._watch_deadline, seconds)
            return await function()

    async def _watch_deadline(self, seconds: float) -> NoReturn:
        await trio.sleep(max(0.0, seconds - RESPONSE_SECONDS))
        await self._wait_for_silence(RESPONSE_SECONDS)
        raise NoResponse(f"{', '.join(self._servers)}: no response within the `timeout`", self._servers[0])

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
        raise Unreachable(
            f"{', '.join(self._servers)}: no response within the `connect_timeout` of {seconds:g} s",
            address=self._servers[0],
            hint="the call may still take effect; a start or a signal that has an `id` is safe to repeat",
        )

    async def _probe(self) -> None:
        try:
            await self._service.summary(PROBED_RUN)
        except GraftError as error:
            if is_transient(error):
                return
        finally:
            self._is_probing = False
        self._responded_at = trio.current_time()
