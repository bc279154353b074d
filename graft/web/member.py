"""The web front end of `graft serve`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from graft.member.server.configuration import request_rates, sign_in_rates
from graft.member.server.web import WebHost, load_https
from graft.transport.rate_limits import RateLimiter
from graft.web.auth.gate import Limiters
from graft.web.auth.member import MemberAccess
from graft.web.backends.member import MemberBackend, peer_client
from graft.web.serving import open_web


@asynccontextmanager
async def open_member_web(host: WebHost) -> AsyncIterator[str]:
    """Serve the web UI and the HTTP API on `web.listen`, and yield the URL."""
    settings, https = host.settings.web, load_https(host.settings)
    limiters = Limiters(RateLimiter(request_rates(host.settings)), RateLimiter(sign_in_rates(host.settings)))
    async with peer_client(host) as peers:
        backend, access = MemberBackend(host, peers), MemberAccess(host.service, settings)
        async with open_web(
            backend,
            access,
            settings.listen,
            "web.listen",
            audit=host.audit,
            https=https,
            limiters=limiters,
            webhook_bytes=settings.max_webhook_size,
        ) as url:
            yield url
