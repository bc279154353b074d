"""The middleware that every request passes: Host, Origin and CSRF checks, authentication, rate limits and headers."""

from __future__ import annotations

from functools import partial
from typing import Final

import trio
from attrs import Factory, frozen
from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from graft.errors import GraftError, Rejected
from graft.observability.audit import Audit, AuditRecord, RepeatFilter, count_unrecorded_denial, log_audit_record
from graft.transport.rate_limits import RateLimiter
from graft.web.auth.access import Access, Identity, bearer_token, matches_secret
from graft.web.auth.expired_links import LINK_EXPIRED, NEW_LINK_HINT, expired_link_page
from graft.web.auth.origins import SAFE_METHODS
from graft.web.backend import Caller
from graft.web.problems import HttpError, problem_response

# Keys that the gate adds to the ASGI scope.
GATE: Final = "graft.gate"
IDENTITY: Final = "graft.identity"

RECHECK_SECONDS: Final = 1.0  # how long a streaming response may outlive its credentials
HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; "
        "connect-src 'self'; base-uri 'self'; form-action 'self'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",  # the path may contain a secret
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


async def authenticate(request: Request) -> Caller | None:
    """Return the caller that the gate has identified."""
    identity: Identity | None = request.scope[IDENTITY]
    return None if identity is None else identity.caller


@frozen
class Limiters:
    """The rate limiters for API requests, by user or else by address, and for sign-in attempts, by address."""

    requests: RateLimiter = Factory(RateLimiter)
    sign_ins: RateLimiter = Factory(RateLimiter)


@frozen
class Gate:
    """An ASGI application that protects `app`. Pass `authenticate` to `create_app` to use its result."""

    app: ASGIApp
    access: Access
    audit: Audit = log_audit_record
    limiters: Limiters = Factory(Limiters)
    _repeats: RepeatFilter = Factory(RepeatFilter)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return
        scope, send = {**scope, GATE: self}, partial(_send_with_headers, send)
        request = Request(scope)
        try:
            identity = scope[IDENTITY] = await self._admit(request)
        except GraftError as error:
            if isinstance(error, HttpError) and error.status != 404:
                self.record_denial(request, error.code, error.message)
                self.access.report_refusal(request, error.code)
            await _refusal(request, error)(scope, receive, send)
            return
        if identity is not None and request.method == "GET":
            await self._serve_while_valid(request, receive, send)
        else:
            await self.app(scope, receive, send)

    def record_denial(self, request: Request, reason: str, text: str) -> None:
        """Audit a rejected request, unless its address was recently rejected for the same reason."""
        address = request.client.host if request.client else ""
        if not self._repeats.is_repeat((address, reason), trio.current_time()):
            self.audit(AuditRecord(reason, text, address))
        else:
            count_unrecorded_denial(self.audit)

    def count_sign_in(self, request: Request) -> None:
        """Count an attempt to sign in, or raise Rejected."""
        self._check_rate(self.limiters.sign_ins, request)

    def _check_rate(self, limiter: RateLimiter, request: Request, user: str = "") -> None:
        try:
            limiter.check(user or (request.client.host if request.client else "this client"), trio.current_time())
        except Rejected as error:
            self.record_denial(request, error.reason, error.message)
            raise

    async def _admit(self, request: Request) -> Identity | None:
        """Check a request, set its `root_path`, and return its caller. Pages and assets need none."""
        self.access.origins.check_host(request)
        self.access.origins.check_origin(request)
        path = request.scope["path"]
        if (root := self.access.root_path(path)) is None:
            raise HttpError(404, LINK_EXPIRED, "this link has expired or is incomplete", hint=NEW_LINK_HINT)
        request.scope["root_path"] = root
        if not path.startswith(f"{root}/api/"):
            return None
        identity = await self.access.identify(request)
        self._check_rate(self.limiters.requests, request, identity.caller.user if identity else "")
        if identity is None and bearer_token(request):
            self.record_denial(request, "token", "the API token is unknown, expired or revoked")
        elif identity is not None and identity.session and request.method not in SAFE_METHODS:
            _check_csrf(request, identity)
        return identity

    async def _serve_while_valid(self, request: Request, receive: Receive, send: Send) -> None:
        """Serve a request, and abort its response when the credentials expire or are revoked."""
        checked_at = trio.current_time()

        async def checked_send(message: Message) -> None:
            nonlocal checked_at
            if message.get("more_body") and trio.current_time() - checked_at >= RECHECK_SECONDS:
                if await self.access.identify(request) != request.scope[IDENTITY]:
                    response.cancel()
                    await trio.sleep_forever()
                checked_at = trio.current_time()
            await send(message)

        with trio.CancelScope() as response:
            await self.app(request.scope, receive, checked_send)


def _refusal(request: Request, error: GraftError) -> Response:
    """Return a page to a browser that follows an old link, and otherwise a problem."""
    is_expired = isinstance(error, HttpError) and error.code == LINK_EXPIRED
    is_navigation = "text/html" in request.headers.get("accept", "")
    return expired_link_page() if is_expired and is_navigation else problem_response(error)


def _check_csrf(request: Request, identity: Identity) -> None:
    if not matches_secret(request.headers.get("x-csrf-token", ""), identity.csrf_token):
        raise HttpError(403, "csrf", "the X-CSRF-Token header is missing or wrong", hint="reload the page")


async def _send_with_headers(send: Send, message: Message) -> None:
    if message["type"] == "http.response.start":
        headers = MutableHeaders(scope=message)
        for name, value in HEADERS.items():
            headers.setdefault(name, value)
    await send(message)
