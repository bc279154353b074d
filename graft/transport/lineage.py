"""Metadata that keeps a client away from a cluster that a forced failover has replaced.

The new cluster lists the superseded ones in its responses, the client repeats them in its requests, and their members
reject those requests. They do not fence themselves, since any reader could then stop a cluster.
"""

from __future__ import annotations

from attrs import frozen
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.transport.headers import SUPERSEDED_HEADER, Headers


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
        return [(SUPERSEDED_HEADER, ",".join(self.superseded))] if self.superseded else []
