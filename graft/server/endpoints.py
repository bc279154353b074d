"""A member's HTTP endpoints.

* `/livez`: the event loop is responsive. Restart the member if this fails.
* `/readyz`: the member has joined its cluster, knows a leader and can run steps. A failure lists the reasons.
* `/metrics`: Prometheus metrics.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import trio

from graft.interfaces import Counter, Gauge, Store, Usage
from graft.observability.http_server import Endpoint, HttpResponse
from graft.observability.instruments import Reading, measure
from graft.observability.prometheus import CONTENT_TYPE, MemberCollector
from graft.service.metrics import collect_metrics
from graft.transport.peers import PeerHub, PeerStatus
from graft.version import __version__

if TYPE_CHECKING:
    from graft.server.lifecycle import MemberProcess

PROCESS_METRICS: Final[tuple[Reading[MemberProcess], ...]] = (
    Reading(Gauge("graft_info", "Graft version; always 1.", ("version",)), lambda serving: {__version__: 1}),
    Reading(Gauge("graft_ready", "Whether /readyz succeeds."), lambda serving: not serving.unready_reasons()),
    Reading(
        Gauge("graft_connections", "Open member and client connections."),
        lambda serving: 0 if serving.server is None else len(serving.server.connections),
    ),
    Reading(
        Gauge("graft_certificate_expires_timestamp_seconds", "Expiry of the certificate chain, in Unix seconds."),
        lambda serving: {} if (at := serving.certificate_expires_at()) is None else at.timestamp(),
    ),
)

STORE_METRICS: Final[tuple[Reading[Usage], ...]] = (
    Reading(Gauge("graft_store_used_bytes", "Size of the store."), lambda usage: usage.used_bytes),
    Reading(Gauge("graft_store_quota_bytes", "Quota of the store."), lambda usage: usage.quota_bytes),
    Reading(
        Gauge("graft_store_free_bytes", "Free space on the store's file system."),
        lambda usage: {} if usage.free_bytes is None else usage.free_bytes,
    ),
)

PEER_METRICS: Final[tuple[Reading[tuple[PeerStatus, ...]], ...]] = (
    Reading(
        Gauge("graft_peer_connected", "Whether the peer is connected.", ("peer",)),
        lambda peers: {peer.member: peer.connected for peer in peers},
    ),
    Reading(
        Gauge("graft_peer_queued_messages", "Messages queued for the peer.", ("peer",)),
        lambda peers: {peer.member: peer.queued for peer in peers},
    ),
    Reading(
        Counter("graft_peer_dropped_messages_total", "Messages dropped before sending.", ("peer",)),
        lambda peers: {peer.member: peer.dropped for peer in peers},
    ),
)


class MemberEndpoints:
    """The handlers of the read-only endpoints."""

    def __init__(self, serving: MemberProcess, store: Store, hub: PeerHub) -> None:
        self._serving, self._store, self._hub = serving, store, hub

    def by_path(self) -> Mapping[str, Endpoint]:
        return {"/livez": self.live, "/readyz": self.ready, "/metrics": self.metrics}

    async def live(self) -> HttpResponse:
        return HttpResponse("ok\n")

    async def ready(self) -> HttpResponse:
        reasons = self._serving.unready_reasons()
        if not reasons:
            return HttpResponse("ok\n")
        return HttpResponse("".join(f"{reason}\n" for reason in reasons), HTTPStatus.SERVICE_UNAVAILABLE)

    async def metrics(self) -> HttpResponse:
        member = self._serving.member
        usage = await trio.to_thread.run_sync(self._store.usage if member is None else member.space.usage)
        sampled = measure(PROCESS_METRICS, self._serving) | measure(STORE_METRICS, usage)
        sampled |= measure(PEER_METRICS, self._hub.statuses())
        text = MemberCollector(sampled).render()
        if self._serving.member is not None:
            text += collect_metrics(self._serving.member.host).render()
        return HttpResponse(text, content_type=CONTENT_TYPE)
