"""The interface between the gate and the credentials that a server accepts."""

from __future__ import annotations

import hmac
from collections.abc import Awaitable, Callable
from typing import Protocol

from attrs import field, frozen
from starlette.requests import Request
from starlette.responses import Response

from graft.api.access import SECRET_PREFIX, TokenView, token_id
from graft.web.auth.origins import SAFE_METHODS, OriginPolicy
from graft.web.backend import Caller

FindToken = Callable[[str, bool], Awaitable[TokenView | None]]
"""A function that returns the valid token with an id. If the flag is set, it reflects every acknowledged write."""


@frozen
class Identity:
    """An authenticated caller. `session` is the secret in their cookie, if that is what identified them."""

    caller: Caller
    session: str = field(default="", repr=False)

    @property
    def csrf_token(self) -> str:
        """The value that writes must send in `X-CSRF-Token`. Every member derives the same one."""
        return self.session and hmac.digest(self.session.encode(), b"csrf", "sha256").hex()


class Access(Protocol):
    """The authentication policy of a server."""

    origins: OriginPolicy
    accepts_tokens: bool

    def root_path(self, path: str) -> str | None:
        """Return the prefix under which the application serves `path`, or None if it does not."""

    async def identify(self, request: Request) -> Identity | None:
        """Return the caller, or None without valid credentials."""

    def report_refusal(self, request: Request, code: str) -> None:
        """Take note of a request that was refused before it reached a route, with the code of the problem."""

    async def sign_out(self, request: Request, response: Response) -> None:
        """End the request's session, which `identify` has accepted."""


async def verify_secret(
    find: FindToken, request: Request, secret: str, *, is_session: bool = False
) -> TokenView | None:
    """Return the valid API token or session with this secret, or None.

    A read trusts the state that this server has applied. That costs no quorum round, and keeps the cluster page
    available during an outage. A write, or an unknown secret, first brings the state up to date.
    """
    if not secret:
        return None
    token = await find(token_id(secret), False) if request.method in SAFE_METHODS else None
    token = token or await find(token_id(secret), True)
    return token if token is not None and token.is_session == is_session else None


def token_identity(token: TokenView, session: str = "") -> Identity:
    alias = token.created_by if token.is_session else ""
    return Identity(Caller(token.user, frozenset(token.roles), alias=alias), session)


def bearer_token(request: Request) -> str:
    """Return the API token in the `Authorization` header, or "". Other values may belong to a webhook or a proxy."""
    scheme, _, secret = request.headers.get("authorization", "").partition(" ")
    secret = secret.strip()
    return secret if scheme.lower() == "bearer" and secret.startswith(SECRET_PREFIX) else ""


def matches_secret(given: str, secret: str) -> bool:
    """Compare in constant time. Nothing matches an empty secret."""
    return bool(secret) and hmac.compare_digest(given.encode(errors="replace"), secret.encode())
