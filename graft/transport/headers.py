"""The headers with which a client starts a call."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

PACKAGE: Final = "graft.v1"
HEALTH_PACKAGE: Final = "grpc.health.v1"
SUPERSEDED_HEADER: Final = "graft-superseded"  # comma-separated cluster ids
MAX_DELAY_HEADER: Final = "graft-max-delay"
"""The seconds for which a rate limit may delay a streamed request. Beyond that, the server ends the stream."""

TOKEN_HEADER: Final = "graft-token"
"""The name of an API token that `graft ui` has verified. A data directory's owner records it as the caller."""

Headers = list[tuple[str, str]]

TOKEN_HEADERS: Final[ContextVar[tuple[tuple[str, str], ...]]] = ContextVar("token_headers", default=())
"""The `TOKEN_HEADER`, if any, for the calls of this task and of the clients that it opens."""


def request_headers(method: str, scheme: str = "https", authority: str = "graft", package: str = PACKAGE) -> Headers:
    """Return the headers that start a call of `Service/Method`."""
    return [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", f"/{package}.{method}"),
        (":authority", authority),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ]


class SupersededClusters:
    """The superseded clusters that a client knows of. All its channels share one instance."""

    def __init__(self) -> None:
        self._clusters: set[str] = set()
        self.request_headers: list[tuple[str, str]] = []

    def count(self) -> int:
        return len(self._clusters)

    def record(self, response_headers: Headers) -> None:
        for name, value in response_headers:
            if name == SUPERSEDED_HEADER:
                self._clusters.update(value.split(","))
                self.request_headers = [(SUPERSEDED_HEADER, ",".join(sorted(self._clusters)))]


def authority_of(address: str) -> str:
    return "localhost" if address.startswith("unix:") else address
