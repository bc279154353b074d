"""Selection of the nearest healthy member, by timing health checks.

As in Happy Eyeballs (RFC 8305), the first address gets a head start, and the others are contacted only if it is slow,
distant or unhealthy. A client that lists a local member first therefore opens a single connection.

Only members with a region serve the health check. Without regions, the order of the addresses decides.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import trio
from attrs import frozen

from graft.errors import GraftError, Unreachable
from graft.transport.channel import Channel
from graft.transport.health import ROUTING_SERVICE, SERVING, HealthCheckRequest

HEAD_START_SECONDS: Final = 0.1
TIMEOUT_SECONDS: Final = 3.0
NEAR_SECONDS: Final = 0.01  # smaller round trips, and smaller differences between them, are noise
TIE_RATIO: Final = 1.25
PROBE_ROUND_TRIPS: Final = 6  # connecting, and up to three samples


@frozen
class Probe:
    """A member's response to a health check."""

    is_healthy: bool
    round_trip_seconds: float


UNROUTED: Final = Probe(False, math.inf)
"""The response of a member that has no region, predates regions or denies access."""


async def probe(channel: Channel, samples: int) -> Probe | None:
    """Return a member's health and the fastest of `samples` round trips, or None if it is unreachable."""
    fastest = math.inf
    try:
        await channel.ensure_connected()
        for _ in range(samples):
            sent_at = trio.current_time()
            reply = await channel.call("Health", "Check", HealthCheckRequest(service=ROUTING_SERVICE))
            fastest = min(fastest, trio.current_time() - sent_at)
            if fastest <= NEAR_SECONDS:
                break
    except Unreachable:
        return None
    except GraftError:
        return UNROUTED
    return Probe(reply.status == SERVING, fastest)


async def survey(addresses: Sequence[str], measure: Callable[[str], Awaitable[Probe | None]]) -> dict[str, Probe]:
    """Probe members until no better response can be expected. Return the responses in the order of `addresses`."""
    probes: dict[str, Probe] = {}
    first_finished = trio.Event()

    async def record(address: str) -> None:
        result = await measure(address)
        first_finished.set()
        if result is None:
            return
        probes[address] = result
        if is_unrouted(probes) or (result.is_healthy and result.round_trip_seconds <= NEAR_SECONDS):
            scope.cancel()
        elif result.is_healthy:  # a nearer member needs less time than this
            seconds = HEAD_START_SECONDS + PROBE_ROUND_TRIPS * result.round_trip_seconds
            scope.deadline = min(scope.deadline, trio.current_time() + seconds)

    with trio.move_on_after(TIMEOUT_SECONDS) as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(record, addresses[0])
            with trio.move_on_after(HEAD_START_SECONDS):
                await first_finished.wait()
            await trio.lowlevel.checkpoint_if_cancelled()
            for address in addresses[1:]:
                nursery.start_soon(record, address)
    return {address: probes[address] for address in addresses if address in probes}


def is_unrouted(probes: Mapping[str, Probe]) -> bool:
    """Return whether no member with a region responded."""
    return all(result == UNROUTED for result in probes.values())


def nearest(probes: Mapping[str, Probe]) -> str:
    """Return the nearest healthy address, or else the nearest one. Near-ties go to the first, to prevent flapping."""
    eligible = {address: result for address, result in probes.items() if result.is_healthy} or probes
    limit = min(result.round_trip_seconds for result in eligible.values()) * TIE_RATIO + NEAR_SECONDS
    return next(address for address, result in eligible.items() if result.round_trip_seconds <= limit)
