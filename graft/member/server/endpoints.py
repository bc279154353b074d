"""A member's HTTP endpoints.

* `/livez`: the event loop is responsive. Restart the member if this fails.
* `/readyz`: the member has joined its cluster, knows a leader and can run steps. A failure lists the reasons.
* `/metrics`: Prometheus metrics.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from logging import INFO
from typing import Final

import trio
from starlette.responses import Response

from graft.interfaces import Counter, Gauge, Store, Usage
from graft.member.cluster.standby import Lag
from graft.member.server.lifecycle import MemberProcess
from graft.member.server.web import load_https
from graft.observability.instruments import Reading, measure
from graft.observability.prometheus import CONTENT_TYPE, MemberCollector
from graft.platform.processes import resident_bytes
from graft.service.metrics import collect_metrics
from graft.transport.http.limits import HttpLimits
from graft.transport.http.probes import ReadOnlyEndpoints, probe_response
from graft.transport.http.server import open_http
from graft.transport.peers import PeerHub, PeerStatus
from graft.version import __version__


def _standby_lags(serving: MemberProcess) -> list[tuple[str, Lag]]:
    return [] if serving.standbys is None else list(serving.standbys.lags().items())


PROCESS_METRICS: Final[tuple[Reading[MemberProcess], ...]] = (
    Reading(Gauge("graft_info", "Graft version; always 1.", ("version",)), lambda serving: {__version__: 1}),
    Reading(
        Counter("graft_process_cpu_seconds_total", "User and system CPU time of the member's process."),
        lambda serving: time.process_time(),
    ),
    Reading(
        Gauge("graft_process_resident_memory_bytes", "Resident memory of the member's process."),
        lambda serving: resident_bytes(),
    ),
    Reading(
        Counter("graft_denials_total", "Requests and connections that this member denied."),
        lambda serving: 0 if serving.audit is None else serving.audit.denial_count,
    ),
    Reading(Gauge("graft_ready", "Whether /readyz succeeds."), lambda serving: not serving.unready_reasons()),
    Reading(
        Gauge("graft_connections", "Open member and client connections."),
        lambda serving: 0 if serving.server is None else len(serving.server.connections),
    ),
    Reading(
        Gauge(
            "graft_certificate_expires_timestamp_seconds", "Expiry of the certificate chain or CRL, in Unix seconds."
        ),
        lambda serving: {} if (at := serving.certificate_expires_at()) is None else at.timestamp(),
    ),
    Reading(
        Gauge("graft_revocation_list_rejected", "Whether the member has rejected its new CRL."),
        lambda serving: serving.is_crl_rejected(),
    ),
    Reading(
        Gauge("graft_standby_lag_seconds", "Age of a standby's recovery point; +Inf if unknown.", ("peer",)),
        lambda serving: {id: lag.seconds for id, lag in _standby_lags(serving)},
    ),
    Reading(
        Gauge("graft_standby_missing_files", "Stored files that a standby has yet to copy, if known.", ("peer",)),
        lambda serving: {id: lag.missing_files for id, lag in _standby_lags(serving) if lag.missing_files is not None},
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
        Gauge("graft_peer_round_trip_seconds", "Round-trip time of the latest keepalive ping.", ("peer",)),
        lambda peers: {peer.member: peer.round_trip_seconds for peer in peers if peer.round_trip_seconds is not None},
    ),
    Reading(
        Gauge("graft_peer_breaker_open", "Whether the peer's circuit breaker is open or half-open.", ("peer",)),
        lambda peers: {peer.member: peer.breaker != "closed" for peer in peers},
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


@asynccontextmanager
async def open_endpoints(serving: MemberProcess, store: Store, hub: PeerHub) -> AsyncIterator[None]:
    """Serve the endpoints on `observability.http_listen`."""
    endpoints = MemberEndpoints(serving, store, hub)
    https = load_https(serving.settings, "observability")
    async with open_http(serving.settings.observability.http_listen, "observability.http_listen") as listener:
        listener.serve(ReadOnlyEndpoints(endpoints.by_path), HttpLimits(), None if https is None else https.current)
        serving.http_addresses = listener.addresses
        addresses, paths = ", ".join(listener.addresses), ", ".join(endpoints.by_path)
        protocol = "HTTP" if https is None else "HTTPS"
        serving.log(INFO, f"{serving.identity.member} serves {protocol} on {addresses}: {paths}")
        yield


class MemberEndpoints:
    """The handlers of the read-only endpoints."""

    def __init__(self, serving: MemberProcess, store: Store, hub: PeerHub) -> None:
        self._serving, self._store, self._hub = serving, store, hub
        self.by_path = {"/livez": self.live, "/readyz": self.ready, "/metrics": self.metrics}

    async def live(self) -> Response:
        return probe_response(())

    async def ready(self) -> Response:
        return probe_response(self._serving.unready_reasons())

    async def metrics(self) -> Response:
        member = self._serving.member
        usage = await trio.to_thread.run_sync(self._store.usage if member is None else member.space.usage)
        sampled = measure(PROCESS_METRICS, self._serving) | measure(STORE_METRICS, usage)
        sampled |= measure(PEER_METRICS, self._hub.statuses())
        text = MemberCollector(sampled).render()
        if self._serving.member is not None:
            text += collect_metrics(self._serving.member.host).render()
        by_flow = MemberCollector(*self._serving.monitor.snapshot())
        text += await trio.to_thread.run_sync(by_flow.render)  # thousands of series would delay Raft's heartbeats
        return Response(text, headers={"Cache-Control": "no-store"}, media_type=CONTENT_TYPE)
