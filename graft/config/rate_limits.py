"""The settings that limit the rate of requests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from attrs import frozen

from graft.config.fields import every, setting
from graft.plan.pools import parse_rate

UNLIMITED: Final = "unlimited"


def parse_limit(text: str) -> tuple[int, int] | None:
    """Return a number of requests and their period in milliseconds, or None for no limit. Raises ValueError."""
    return None if text == UNLIMITED else parse_rate(text)


def _is_limit(text: str) -> str | None:
    try:
        parse_limit(text)
    except ValueError:
        return f"a rate such as 50/s or 3000/m, or {UNLIMITED}"
    return None


@frozen
class RateLimitSettings:
    """Request rates, which each member enforces separately."""

    requests: str = setting(
        UNLIMITED, "The rate of gRPC or HTTP requests for each identity, such as `3000/m`.", check=_is_limit
    )
    identities: Mapping[str, str] = setting(
        {}, 'Exceptions to `requests`, such as `{ "token:ci" = "500/s" }`.', check=every(_is_limit)
    )
    sign_ins: str = setting(
        UNLIMITED, "The rate of attempts to sign in to the web UI from each IP address.", check=_is_limit
    )
