"""The host names and origins under which a server is reachable, and the cookies that it sets there."""

from __future__ import annotations

import hmac
import ipaddress
import re
from typing import Final

from attrs import frozen
from starlette.requests import Request
from starlette.responses import Response

from graft.web.problems import HttpError

SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
_AUTHORITY: Final = re.compile(r"(\[[0-9a-f:.]+\]|[a-z0-9._-]+)(:[0-9]{1,5})?")


def _normalize_origin(url: str) -> str:
    url = url.lower().rstrip("/")
    return url.removesuffix(":443" if url.startswith("https:") else ":80")


def _host_name(authority: str) -> str:
    match = _AUTHORITY.fullmatch(authority.lower())
    return match[1].strip("[]") if match else ""


@frozen
class OriginPolicy:
    """A server as browsers see it.

    Attributes:
        hosts: The accepted host names, besides `localhost`, IP addresses and the host of `address`.
        host_hint: How to accept another host name.
        address: The public URL, if one is configured.
        shared_root: A secret, read-only path prefix that works under any host name. A rebinding site cannot know it.
    """

    hosts: tuple[str, ...]
    host_hint: str
    address: str = ""
    shared_root: str = ""

    def check_host(self, request: Request) -> None:
        """Reject unknown host names, through which DNS rebinding could give another site this server's origin."""
        header = request.headers.get("host", "")
        name, root = _host_name(header), "/" + request.scope["path"][1:].partition("/")[0]
        if name and hmac.compare_digest(root.encode(errors="replace"), self.shared_root.encode()):
            return
        if name and name in map(_host_name, ("localhost", self.address.partition("://")[2].rstrip("/"), *self.hosts)):
            return
        try:
            ipaddress.ip_address(name)
        except ValueError:
            raise HttpError(421, "host", f"the host {header[:100]!r} is not served here", hint=self.host_hint) from None

    def check_origin(self, request: Request) -> None:
        """Reject requests that a page of another origin makes. Following a link from such a page is allowed."""
        origin, host = request.headers.get("origin"), request.headers["host"]
        if origin is None:
            source = request.headers.get("sec-fetch-site", "none")
            is_allowed = request.method in SAFE_METHODS or source in ("none", "same-origin")
        else:
            own = [self.origin(request), f"https://{host}"]  # a proxy may terminate TLS
            own += [] if self.is_secure(request) else [f"http://{host}"]
            is_allowed = origin in map(_normalize_origin, own)
        if not is_allowed:
            message = f"requests from other origins are not allowed: {(origin or 'unknown')[:100]!r}"
            raise HttpError(403, "origin", message, hint="a reverse proxy should pass the Host header on")

    def origin(self, request: Request) -> str:
        """Return the public origin. The request must have passed `check_host`."""
        return _normalize_origin(self.address or f"{request.scope['scheme']}://{request.headers['host']}")

    def is_secure(self, request: Request) -> bool:
        return request.scope["scheme"] == "https" or self.address.startswith("https:")

    def cookie(self, request: Request, name: str) -> str:
        return request.cookies.get(self._cookie_name(request, name), "")

    def set_cookie(self, request: Request, response: Response, name: str, value: str, seconds: int | None) -> None:
        """Set a cookie for the request's path prefix. With `seconds` None, it lasts until the browser closes."""
        response.set_cookie(
            self._cookie_name(request, name),
            value,
            max_age=seconds,
            path=request.scope["root_path"] or "/",
            secure=self.is_secure(request),
            httponly=True,
            samesite="lax",
        )

    def delete_cookie(self, request: Request, response: Response, name: str) -> None:
        self.set_cookie(request, response, name, "", 0)

    def _cookie_name(self, request: Request, name: str) -> str:
        """Add `__Host-` where browsers allow it, so that a sibling domain cannot set the cookie."""
        is_host_only = self.is_secure(request) and not request.scope["root_path"]
        return f"{'__Host-' if is_host_only else ''}graft_{name}"
