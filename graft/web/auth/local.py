"""Access to `graft ui`, which needs no set-up.

Anyone who knows a secret path prefix is a viewer. The owner redeems a one-time link for a cookie. Browsers send cookies
to every port of a host, so it is scoped to a second prefix: a server that another local user runs cannot obtain it,
even if that user has the shared link.
"""

from __future__ import annotations

from collections.abc import Iterable
from secrets import token_urlsafe
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from graft.namespaces import DEFAULT_NAMESPACE
from graft.platform.system import user_name
from graft.security.grants import grant_in
from graft.web.auth.access import FindToken, Identity, bearer_token, matches_secret, token_identity, verify_secret
from graft.web.auth.origins import OriginPolicy
from graft.web.backend import Caller
from graft.web.routing import PREFIX

COOKIE: Final = "owner"


class LocalAccess:
    """The `Access` of `graft ui`. Its secrets last as long as the process.

    Args:
        user: The owner's name. Defaults to the user of this process.
        hosts: Additional host names to accept.
        find_token: Looks up the API tokens of the data directory. They work without a prefix.
        namespace: The namespace that the read-only link shows.
        roles: The owner's grants.

    Attributes:
        shared_path: The path of the read-only link.
        owner_path: The path of the one-time link.
    """

    def __init__(
        self,
        user: str = "",
        hosts: Iterable[str] = (),
        find_token: FindToken | None = None,
        namespace: str = DEFAULT_NAMESPACE,
        roles: frozenset[str] = frozenset({"operator"}),
    ) -> None:
        self._viewer = Identity(Caller("", frozenset({grant_in(namespace, "viewer")})))
        self._owner, self._find_token = Caller(user or user_name(), roles), find_token
        self.accepts_tokens = find_token is not None
        self._shared_root, self._owner_root = f"/{token_urlsafe(16)}", f"/{token_urlsafe(16)}"
        self.origins = OriginPolicy(tuple(hosts), "pass it to `graft ui --allow-host`", shared_root=self._shared_root)
        self._code, self._session = token_urlsafe(16), ""
        self.shared_path = f"{self._shared_root}/"
        self.owner_path = f"{self._owner_root}{PREFIX}/session/owner?code={self._code}"

    def root_path(self, path: str) -> str | None:
        if path.startswith("/api/"):
            return ""
        root = "/" + path[1:].partition("/")[0]
        return root if matches_secret(root, self._shared_root) or matches_secret(root, self._owner_root) else None

    async def identify(self, request: Request) -> Identity | None:
        if secret := bearer_token(request):
            token = await verify_secret(self._find_token, request, secret) if self._find_token else None
            return None if token is None else token_identity(token)
        if self._is_owner(request):
            return Identity(self._owner, self._session)
        return self._viewer if request.scope["root_path"] else None

    def report_refusal(self, request: Request, code: str) -> None:
        """Do nothing, since it receives no webhooks."""

    def redeem(self, request: Request, response: Response, code: str) -> bool:
        """Exchange the one-time code for a cookie. Return whether the browser is now signed in."""
        # Link previews probe with HEAD, which must not use the code up.
        is_link = request.method == "GET" and request.scope["root_path"] == self._owner_root
        if not (is_link and matches_secret(code, self._code)):
            return self._is_owner(request)
        self._code, self._session = "", token_urlsafe(32)
        self.origins.set_cookie(request, response, COOKIE, self._session, None)
        return True

    async def sign_out(self, request: Request, response: Response) -> None:
        self._session = ""
        self.origins.delete_cookie(request, response, COOKIE)

    def _is_owner(self, request: Request) -> bool:
        has_cookie = matches_secret(self.origins.cookie(request, COOKIE), self._session)
        return has_cookie and request.scope["root_path"] == self._owner_root
