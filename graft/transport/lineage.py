"""Metadata that keeps a client away from a cluster that a forced failover has replaced.

The new cluster lists the superseded ones in its responses, the client repeats them in its requests, and their members
reject those requests. They do not fence themselves, since any reader could then stop a cluster.
"""

from __future__ import annotations

from typing import Final

from attrs import frozen
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.transport.http2 import Headers

HEADER: Final = "graft-superseded"  # comma-separated cluster ids


@frozen
class Lineage:
    """A server's cluster id, and the ids of the clusters that it has superseded."""

    cluster: str = ""
    superseded: tuple[str, ...] = ()

    def check_request(self, header: str) -> None:
        """Raise GRPCError if the client has seen this cluster's successor."""
        if self.cluster and self.cluster in header.split(","):
            raise GRPCError(Status.UNAVAILABLE, f"a forced failover has replaced its cluster {self.cluster}")

    def response_headers(self) -> Headers:
        return [(HEADER, ",".join(self.superseded))] if self.superseded else []


class SupersededClusters:
    """The superseded clusters that a client knows of. All its channels share one instance."""

    def __init__(self) -> None:
        self._clusters: set[str] = set()
        self.request_headers: list[tuple[str, str]] = []

    def count(self) -> int:
        return len(self._clusters)

    def record(self, response_headers: Headers) -> None:
        for name, value in response_headers:
            if name == HEADER:
                self._clusters.update(value.split(","))
                self.request_headers = [(HEADER, ",".join(sorted(self._clusters)))]
