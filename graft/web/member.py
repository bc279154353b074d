"""The web front end of `graft serve`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from graft.client import Client
from graft.sdk.location import RETRY_SECONDS
from graft.server.web import WebHost, load_https
from graft.web.auth.member import MemberAccess
from graft.web.backends.member import MemberBackend
from graft.web.serving import open_web


@asynccontextmanager
async def open_member_web(host: WebHost) -> AsyncIterator[str]:
    """Serve the web UI and the HTTP API on `web.listen`, and yield the URL."""
    settings, https = host.settings.web, load_https(host.settings)
    async with Client(host.address, security=host.security, patience_seconds=RETRY_SECONDS) as peers:
        backend, access = MemberBackend(host, peers), MemberAccess(host.service, settings)
        async with open_web(backend, access, settings.listen, "web.listen", audit=host.audit, https=https) as url:
            yield url
