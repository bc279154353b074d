"""The choice of the nearest healthy member for direct starts, by the same rules as in `graft.client.link`."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from graft.client.failover import (
    HEAD_START_SECONDS,
    PROBE_TIMEOUT_SECONDS,
    REROUTE_SECONDS,
    UNROUTED,
    Probe,
    is_unrouted,
    nearest,
    needs_routing,
    survey_seconds_left,
)
from graft.errors import Unreachable
from graft.sdk.direct.drivers import Driver
from graft.sdk.direct.routes import Route
from graft.sdk.direct.streams import POLL_SECONDS, TICK_SECONDS, Caller
from graft.transport.bare_http2 import BareCall
from graft.transport.bare_messages import (
    HEALTH_CHECK_REQUEST,
    HEALTH_CHECK_RESPONSE,
    ROUTING_SERVICE,
    SERVING,
    decode_message,
    encode_message,
)
from graft.transport.headers import HEALTH_PACKAGE


async def select_member(route: Route, driver: Driver, check_limits: Callable[[], object]) -> None:
    """Put the nearest healthy member first, if it is time to. `check_limits` raises when the caller must give up."""
    while time.monotonic() < route.selecting_until and driver.group is not None:
        check_limits()
        await driver.sleep(TICK_SECONDS)
    now = time.monotonic()
    if now < route.select_at:
        return
    if route.select_at == -math.inf:  # No member is known to work, so the other callers wait too.
        route.selecting_until = now + PROBE_TIMEOUT_SECONDS
    route.select_at = now + REROUTE_SECONDS
    checks: list[_HealthCheck] = []
    try:
        candidates = route.candidates()
        if not needs_routing(candidates):
            return
        probes = await _survey(route, driver, candidates, checks, check_limits)
        if not is_unrouted(probes):
            route.prefer(nearest(probes))
        elif probes:
            route.select_at = math.inf
    finally:
        route.selecting_until = -math.inf
        for check in checks:
            route.leave(check.stream, check.caller)  # The route keeps the connection to the chosen member.


async def _survey(
    route: Route, driver: Driver, addresses: list[str], checks: list[_HealthCheck], check_limits: Callable[[], object]
) -> dict[str, Probe]:
    """Probe members until no better response can be expected. Return the responses in the order of `addresses`."""
    started_at = time.monotonic()
    deadline = started_at + PROBE_TIMEOUT_SECONDS
    probes: dict[str, Probe] = {}
    checks.append(_HealthCheck(route, driver, addresses[0]))
    while True:
        for check in checks:
            if not check.is_finished and (probe := check.advance()) is not None:
                probes[check.stream.address] = probe
                deadline = min(deadline, time.monotonic() + survey_seconds_left(probes, probe))
        if time.monotonic() >= deadline:
            break
        if len(checks) == 1 and (checks[0].is_finished or time.monotonic() >= started_at + HEAD_START_SECONDS):
            checks += [_HealthCheck(route, driver, address) for address in addresses[1:]]
        if all(check.is_finished for check in checks):
            break
        check_limits()
        await driver.sleep(POLL_SECONDS)
    return {address: probes[address] for address in addresses if address in probes}


class _HealthCheck:
    """A timed health check on a new connection."""

    def __init__(self, route: Route, driver: Driver, address: str) -> None:
        self.caller = Caller(driver)
        self.stream = route.connect(address)
        self.is_finished = False
        self._call: BareCall | None = None
        self._sent_at = 0.0

    def advance(self) -> Probe | None:
        """Return the member's response once it has arrived. An unreachable member finishes without one."""
        self.stream.advance()
        call = self._call
        if call is None or not call.is_finished:
            self.is_finished = self.stream.error is not None
            if call is None and self.stream.connection.is_ready:
                request = encode_message(HEALTH_CHECK_REQUEST, {"service": ROUTING_SERVICE})
                self._sent_at = time.monotonic()
                self._call = self.stream.call(self.caller, "Health/Check", request, HEALTH_PACKAGE)
            return None
        self.is_finished = True
        if call.error is not None or not call.replies:
            return None if isinstance(call.error, Unreachable) else UNROUTED
        status = decode_message(HEALTH_CHECK_RESPONSE, call.replies[0]).get("status")
        return Probe(status == SERVING, time.monotonic() - self._sent_at)
