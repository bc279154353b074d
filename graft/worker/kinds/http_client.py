"""The HTTP client that all `http` steps of a worker share."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from http.cookiejar import CookieJar
from typing import Any

import httpx2

from graft.platform.tls import accept_private_cas
from graft.version import __version__
from graft.worker.kinds.decompression import ENCODINGS

CONNECT_SECONDS = 30.0
LOCATION = "graft.location"  # the response extension that holds the `Location` header

# The library logs whole URLs, which may be secret. Requests that tasks send themselves are not affected.
_is_sending = ContextVar("is_sending", default=False)
logging.getLogger("httpx2").addFilter(lambda _: not _is_sending.get())


class HttpClient:
    """A worker's unbounded connection pool. Idle connections expire after 30 s."""

    def __init__(self) -> None:
        verify = accept_private_cas(httpx2.create_ssl_context())

        def new_client(idle: int) -> httpx2.AsyncClient:
            return httpx2.AsyncClient(
                verify=verify,
                timeout=httpx2.Timeout(None, connect=CONNECT_SECONDS),
                limits=httpx2.Limits(max_connections=None, max_keepalive_connections=idle, keepalive_expiry=30.0),
                headers={"User-Agent": f"graft/{__version__}", "Accept-Encoding": ENCODINGS},
                cookies=_NoCookies(),
                event_hooks={"response": [_hide_location]},
            )

        self.http = new_client(idle=64)
        self._unpooled = new_client(idle=0)  # when one pooled connection is stale, the others often are too

    async def send(self, request: httpx2.Request, *, may_resend: bool) -> httpx2.Response:
        """Return the response with its body unread.

        A server may close a persistent connection at any time (RFC 9112 §9.3.1). If a reused connection breaks before
        the response and `may_resend` is set, the request is sent once more on a new one.
        """
        is_reused = True

        async def trace(event: str, _: object) -> None:
            nonlocal is_reused
            is_reused = is_reused and "connect_tcp" not in event

        if may_resend:
            request.extensions["trace"] = trace
        try:
            return await _send(self.http, request)
        except httpx2.ReadError, httpx2.WriteError, httpx2.RemoteProtocolError:
            if not (may_resend and is_reused):
                raise
        return await _send(self._unpooled, request)

    async def close(self) -> None:
        await self.http.aclose()
        await self._unpooled.aclose()


async def _send(client: httpx2.AsyncClient, request: httpx2.Request) -> httpx2.Response:
    token = _is_sending.set(True)
    try:
        return await client.send(request, stream=True, follow_redirects=False)
    except Exception as error:
        if not type(error).__module__.startswith("socksio"):  # httpx2 lets the errors of its SOCKS library through
            raise
        raise httpx2.ProxyError(f"invalid response from the SOCKS proxy: {error}") from None
    finally:
        _is_sending.reset(token)


class _NoCookies(CookieJar):
    """A cookie jar that ignores all cookies."""

    def extract_cookies(self, response: Any, request: Any) -> None:
        pass

    def add_cookie_header(self, request: Any) -> None:
        pass


async def _hide_location(response: httpx2.Response) -> None:
    """Hide redirects from the client, which would rewrite the URL. `http` follows them."""
    response.extensions[LOCATION] = response.headers.pop("Location", None)
