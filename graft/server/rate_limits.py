"""The rate limit policies that a member's settings describe."""

from __future__ import annotations

from graft.config import Settings
from graft.config.rate_limits import parse_limit
from graft.transport.rate_limits import RatePolicy


def request_rates(settings: Settings) -> RatePolicy | None:
    """Return the policy for gRPC and HTTP requests, or None if there are no limits."""
    default = parse_limit(settings.rate_limits.requests)
    exceptions = {name: parse_limit(text) for name, text in settings.rate_limits.identities.items()}
    return RatePolicy(default, exceptions) if default or exceptions else None


def sign_in_rates(settings: Settings) -> RatePolicy:
    return RatePolicy(parse_limit(settings.rate_limits.sign_ins))
