"""Access to a cluster member: API tokens, and browser sessions that begin with a token or with OIDC.

Sessions are replicated like tokens. Signed cookies were rejected, because they need a shared key and cannot be revoked.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from starlette.requests import Request
from starlette.responses import Response

from graft.api.access import TokenView
from graft.web.auth.access import Identity, bearer_token, token_identity, verify_secret
from graft.web.auth.oidc import OidcProvider
from graft.web.auth.origins import OriginPolicy
from graft.web.routing import PREFIX

if TYPE_CHECKING:
    from graft.config.settings import WebSettings
    from graft.service.local import LocalService

COOKIE: Final = "session"
WEBHOOK_PATH: Final = re.compile(f"{PREFIX}/flows/([^/]+)/triggers/([^/]+)")
WEBHOOK_REFUSALS: Final = {  # They do not quote the request, which anyone can send.
    "host": "its Host header names another host; set `web.address`, or add the name to `web.allowed_hosts`",
    "origin": "it has the Origin of another site, as if a page had sent it; deliver it from a server",
    "method_not_allowed": "its method is PUT or PATCH; send it with POST",
}


class MemberAccess:
    """The `Access` of a member. Every caller needs credentials, even on loopback."""

    accepts_tokens = True

    def __init__(self, service: LocalService, settings: WebSettings) -> None:
        self._service, self._session_seconds = service, settings.session_lifetime
        hint = "set `web.address`, or add the name to `web.allowed_hosts`"
        self.origins = OriginPolicy((settings.listen, *settings.allowed_hosts), hint, settings.address)
        self.provider = OidcProvider(settings.oidc) if settings.oidc.issuer else None

    def root_path(self, path: str) -> str:
        return ""

    async def identify(self, request: Request) -> Identity | None:
        secret = bearer_token(request)
        session = "" if secret else self.origins.cookie(request, COOKIE)
        token = await verify_secret(self.find_token, request, secret or session, is_session=bool(session))
        return None if token is None else token_identity(token, session)

    def report_refusal(self, request: Request, code: str) -> None:
        if code in WEBHOOK_REFUSALS and (match := WEBHOOK_PATH.fullmatch(request.scope["path"])):
            self._service.refuse_webhook(match[1], match[2], WEBHOOK_REFUSALS[code])

    async def find_token(self, id: str, is_fresh: bool) -> TokenView | None:
        if is_fresh:
            await self._service.read_barrier(lease=False)
        return self._service.token_operations.find(id)

    async def sign_in(
        self,
        request: Request,
        response: Response,
        user: str,
        roles: Collection[str],
        parent: TokenView | None = None,
        *,
        alias: str = "",
    ) -> Identity:
        """Replace the browser's session with one for an authenticated user."""
        issued = await self._service.token_operations.open_session(user, roles, self._session_seconds, parent, alias)
        await self._end_session(request)
        seconds = (issued.token.expires_at - issued.token.created_at) // 1000
        self.origins.set_cookie(request, response, COOKIE, issued.secret, seconds)
        return token_identity(issued.token, issued.secret)

    async def sign_out(self, request: Request, response: Response) -> None:
        await self._end_session(request)
        self.origins.delete_cookie(request, response, COOKIE)

    async def _end_session(self, request: Request) -> None:
        if session := await verify_secret(
            self.find_token, request, self.origins.cookie(request, COOKIE), is_session=True
        ):
            await self._service.token_operations.revoke([session.id], session.user)
