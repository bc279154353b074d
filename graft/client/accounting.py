"""The audit and quota methods of `graft.Client`."""

from __future__ import annotations

from functools import partial

from graft.api.access import AuditPage
from graft.api.resources import QuotaView
from graft.api.wire import unpack
from graft.client.asyncio_support import supports_asyncio
from graft.client.calls import call_since
from graft.client.cluster import ClusterClient
from graft.engine.commands import SINCE, AppendAudit, SetQuota
from graft.transport.proto import graft_pb2 as pb


@supports_asyncio
class AccountingClient(ClusterClient):
    """Reads of the audit log and of a namespace's usage."""

    async def audit_page(self, chain: str, start: int = 0) -> AuditPage:
        """Return up to 500 entries of the audit log. Requires the cluster's operator role.

        Args:
            chain: `changes` or `denials`.
            start: The lowest sequence number to return.
        """
        request = pb.AuditRequest(chain=chain, start=start, read=self._call.consistency(False))
        call = partial(self._call, "Workflows", "Audit", request)
        return unpack(AuditPage, await call_since(self._call, SINCE[AppendAudit], call))

    async def quota(self) -> QuotaView:
        """Return the usage and quotas of the namespace."""
        call = partial(self._call, "Workflows", "Quota", pb.QuotaRequest(read=self._call.consistency(False)))
        return unpack(QuotaView, await call_since(self._call, SINCE[SetQuota], call))
