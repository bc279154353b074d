"""The decisions of a client that has several members to choose from: which to use, and whether and when to retry.

They do no I/O, so `Link` on Trio and the library's starts in the caller's own thread make the same ones.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, TypeGuard

from attrs import frozen

from graft.errors import Denied, GraftError, NoQuorum, NotReady, Rejected, Unreachable
from graft.platform.system import SystemEntropy
from graft.statuses import TRANSIENT_REASONS
from graft.transport.connections import with_address
from graft.transport.rate_limits import RATE_LIMITED

# The errors of addresses, from most to least informative.
_RANKS: Final[tuple[type[GraftError], ...]] = (NoQuorum, NotReady, Rejected, Unreachable)
HEAD_START_SECONDS: Final = 0.1
PROBE_TIMEOUT_SECONDS: Final = 3.0
NEAR_SECONDS: Final = 0.01  # smaller round trips, and smaller differences between them, are noise
TIE_RATIO: Final = 1.25
PROBE_ROUND_TRIPS: Final = 6  # connecting, and up to three samples
FATAL: Final = frozenset(
    {"expired", "foreign_authority", "foreign_cluster", "no_certificate", "no_identity", "not_trusted"}
)
"""TLS failures that a retry cannot fix: the server is the wrong cluster, or does not trust this client."""
MIN_BACKOFF, MAX_BACKOFF = 0.02, 1.0  # seconds
REROUTE_SECONDS: Final = 30.0  # how often a link in use looks for a nearer member
QUARANTINE_SECONDS: Final = 60.0
"""The time for which routing avoids a member after a failed request, since it may still pass health checks."""
CALL_SECONDS: Final = 10.0  # the timeout of one attempt
DELAY_SHARE: Final = 0.7
"""The part of an attempt's timeout for which a rate limit may delay a start. More would look like an outage."""
MAX_LONG_POLLS: Final = 100  # of the calls that a connection allows


class AddressErrors:
    """The most informative error from each address, in the order in which they were tried."""

    def __init__(self) -> None:
        self._errors: dict[str, GraftError] = {}

    @property
    def is_quorum_lost(self) -> bool:
        return any(isinstance(error, NoQuorum) for error in self._errors.values())

    def add(self, address: str, error: GraftError) -> None:
        """Record an error, unless the address has already produced a more informative one."""
        before = self._errors.get(address)
        if before is None or _rank(error) <= _rank(before):
            self._errors[address] = error

    def summary(self) -> GraftError:
        """Return the most informative error, with the others in its hint."""
        address = min(self._errors, key=lambda source: _rank(self._errors[source]))
        primary = self._errors[address]
        if len(self._errors) == 1:
            return primary
        others = [with_address(source, error.message) for source, error in self._errors.items() if error is not primary]
        if _rank(primary) < _RANKS.index(Unreachable):
            primary.hint = "\n".join([*filter(None, [primary.hint]), *others])
            return primary
        lines = [with_address(source, error.message) for source, error in self._errors.items()]
        hints = [error.hint for error in self._errors.values() if error.hint]
        return Unreachable(
            f"cannot reach a member at any of the {len(lines)} addresses",
            address=address,
            sent=any(map(_was_sent, self._errors.values())),
            hint="\n".join([*lines, *dict.fromkeys(hints)]),
        )


def _was_sent(error: GraftError) -> bool:
    """Return whether the request may have reached a member."""
    return not isinstance(error, Unreachable) or error.sent


def _rank(error: GraftError) -> int:
    base_rank = next((rank for rank, kind in enumerate(_RANKS) if isinstance(error, kind)), len(_RANKS))
    return base_rank + (not _was_sent(error))


def is_transient(error: GraftError) -> bool:
    if isinstance(error, Denied):  # the certificate may have been renewed since this connection was opened
        return error.reason == "unauthenticated"
    return isinstance(error, Unreachable) or (isinstance(error, Rejected) and error.reason in TRANSIENT_REASONS)


def check_not_fatal(error: GraftError, address: str) -> None:
    """Raise Unreachable for a TLS failure that a retry cannot fix."""
    if isinstance(error, Denied) and error.reason in FATAL:
        failure = Unreachable(error.message, address=address, sent=False, hint=error.hint)
        failure.is_permanent = True
        raise failure from None


def is_rate_limited(error: GraftError) -> TypeGuard[Rejected]:
    return isinstance(error, Rejected) and error.reason == RATE_LIMITED


def rate_limit_delay(error: GraftError, remaining_seconds: float) -> float | None:
    """Return how long to wait before retrying on the same member, or None if the remaining time cannot help."""
    if not is_rate_limited(error):
        return None
    seconds = error.retry_after or 1
    jitter = SystemEntropy().u64() / 2**64
    return min(remaining_seconds, seconds * (1 + jitter)) if seconds <= remaining_seconds else None


def needs_second_attempt(failures: int, error: GraftError) -> bool:
    """Return whether to try again although the time is up, because one silent connection has used all of it.

    A sole address may be a load balancer, which gives the next connection to a healthy member.
    """
    return failures == 1 and isinstance(error, Unreachable)


def backoff_seconds(repeats: int) -> float:
    """Return the pause before an attempt, given how many have failed since each address was tried once."""
    return min(MAX_BACKOFF, MIN_BACKOFF * 2.0 ** min(repeats, 10))


# Selecting a member


@frozen
class Probe:
    """A member's response to a health check."""

    is_healthy: bool
    round_trip_seconds: float


UNROUTED: Final = Probe(False, math.inf)
"""The response of a member that has no region, predates regions or denies access."""


def is_unrouted(probes: Mapping[str, Probe]) -> bool:
    """Return whether no member with a region responded."""
    return all(result == UNROUTED for result in probes.values())


def nearest(probes: Mapping[str, Probe]) -> str:
    """Return the nearest healthy address, or else the nearest one. Near-ties go to the first, to prevent flapping."""
    eligible = {address: result for address, result in probes.items() if result.is_healthy} or probes
    limit = min(result.round_trip_seconds for result in eligible.values()) * TIE_RATIO + NEAR_SECONDS
    return next(address for address, result in eligible.items() if result.round_trip_seconds <= limit)


def needs_routing(addresses: Sequence[str]) -> bool:
    return len(addresses) > 1


def survey_seconds_left(probes: Mapping[str, Probe], latest: Probe) -> float:
    """Return for how long after the `latest` of some responses a better one can still be expected."""
    if is_unrouted(probes) or (latest.is_healthy and latest.round_trip_seconds <= NEAR_SECONDS):
        return 0.0
    if latest.is_healthy:  # A nearer member needs less time than this.
        return HEAD_START_SECONDS + PROBE_ROUND_TRIPS * latest.round_trip_seconds
    return math.inf
