"""The assembly of the web UI and the HTTP API on a listener."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio
from starlette.types import ASGIApp

from graft.observability.audit import Audit, log_audit_record
from graft.security.https import HttpsSecurity
from graft.transport.http.limits import HttpLimits
from graft.transport.http.server import open_http
from graft.web.app import create_app
from graft.web.assets import Assets
from graft.web.auth.access import Access
from graft.web.auth.gate import Gate, Limiters, authenticate
from graft.web.backend import Backend
from graft.web.routing import MAX_BODY_BYTES, WebhookLimit, all_routes
from graft.worker.processes.open_files import raise_file_limit

MAX_CONNECTIONS: Final = 1024
TIMEOUT_SECONDS: Final = 30.0


@asynccontextmanager
async def open_web(
    backend: Backend,
    access: Access,
    listen: str,
    setting: str,
    *,
    audit: Audit = log_audit_record,
    https: HttpsSecurity | None = None,
    limiters: Limiters | None = None,
    webhook_bytes: int = MAX_BODY_BYTES,
) -> AsyncIterator[str]:
    """Serve on `listen`, and yield the URL. See `open_http` for `setting` and errors."""

    def build() -> ASGIApp:
        components = [WebhookLimit(webhook_bytes)]
        app = create_app(backend, authenticate, nursery, audit=audit, components=components, fallback=Assets())
        return Gate(app, access, audit, limiters or Limiters())

    raise_file_limit()
    async with trio.open_nursery() as nursery:
        async with open_http(listen, setting) as listener:
            app = await trio.to_thread.run_sync(build)  # importing the routes must not delay a member's heartbeats
            body_bytes = max(route.max_body_bytes or webhook_bytes for route in all_routes())
            limits = HttpLimits(MAX_CONNECTIONS, body_bytes, TIMEOUT_SECONDS, keep_alive=True)
            listener.serve(app, limits, None if https is None else https.current)
            yield f"{'https' if https else 'http'}://{listener.addresses[0]}"
        nursery.cancel_scope.cancel()
