"""Operations on API tokens and browser sessions."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from typing import Final

from graft.api.access import (
    ID_LENGTH,
    MAX_LIFETIME_SECONDS,
    USER_PREFIX,
    IssuedToken,
    TokenView,
    generate_secret,
    token_id,
)
from graft.engine.commands import AddToken, RevokeTokens
from graft.engine.driver.host import Host
from graft.errors import Denied, UsageError
from graft.security.grants import are_within, grant_in, is_grant
from graft.security.roles import USER_ROLES
from graft.service.queries.tokens import token_view

NAME: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
MAX_NAMESPACE_TOKENS: Final = 100  # so that one namespace cannot use up the cluster's limit


class TokenOperations:
    """The token operations of one member. `now` returns Unix time in milliseconds.

    A `scope` is the namespace whose tokens the caller may manage, or None for all tokens.
    """

    def __init__(self, host: Host, now: Callable[[], int]) -> None:
        self._host, self._now = host, now

    def find(self, id: str) -> TokenView | None:
        """Return the token or session with this hash, unless it is expired, revoked or suspended."""
        token = self._host.view.token(id)
        return None if token is None or token.is_suspended or token.expires_at <= self._now() else token_view(token)

    async def create(
        self, id: str, name: str, roles: Collection[str], lifetime_seconds: float, by: str, scope: str | None = None
    ) -> TokenView:
        """Store an API token under the hash of its secret."""
        if not re.fullmatch(f"[0-9a-f]{{{ID_LENGTH}}}", id):
            raise UsageError(f"a token id must have {ID_LENGTH} hexadecimal digits")
        if not re.fullmatch(NAME, name):
            raise UsageError(f"invalid token name {name[:80]!r}", hint="use up to 64 letters, digits, `.`, `_` and `-`")
        if not 1 <= lifetime_seconds <= MAX_LIFETIME_SECONDS:
            raise UsageError(f"a token's lifetime must be between 1s and {MAX_LIFETIME_SECONDS // 86_400}d")
        if scope is not None:
            roles = self._confine(id, _validate_roles(roles), scope)
            name += f"@{scope}"  # rate limits, sessions and the audit log go by name
        now, stamp = self._now(), self._host.stamp()
        expires_at = now + round(lifetime_seconds * 1000)
        token = await self._add(AddToken(id, USER_PREFIX + name, _validate_roles(roles), now, expires_at, by, **stamp))
        self._audit("created", token, by)
        return token

    def _confine(self, id: str, roles: Collection[str], scope: str) -> list[str]:
        """Return the grants for a new token of a namespace, or raise an error if it may not be created."""
        grants = [role if "@" in role else grant_in(scope, role) for role in roles]
        existing = self._host.view.token(id)
        if not are_within([*grants, *(existing.roles if existing else ())], scope):
            raise Denied(f"a token of the namespace {scope} cannot have roles outside it", reason="role")
        tokens = (token for token in self._host.engine.state.tokens.values() if are_within(token.roles, scope))
        count = sum(not token.is_session and token.expires_at > self._now() for token in tokens)
        if existing is None and count >= MAX_NAMESPACE_TOKENS:
            message = f"the namespace {scope} has reached its limit of {MAX_NAMESPACE_TOKENS} API tokens"
            raise UsageError(message, hint="revoke one with `graft token revoke`")
        return grants

    async def open_session(
        self,
        user: str,
        roles: Collection[str],
        lifetime_seconds: float,
        parent: TokenView | None = None,
        alias: str = "",
    ) -> IssuedToken:
        """Store a session for an authenticated user. It does not outlive the `parent` token that opened it.

        `alias` is another name of the user, which the session has as its creator.
        """
        secret, now = generate_secret(), self._now()
        expires_at = now + round(lifetime_seconds * 1000)
        command = AddToken(
            token_id(secret),
            user,
            _validate_roles(roles),
            now,
            min(expires_at, parent.expires_at) if parent else expires_at,
            created_by=alias,
            is_session=True,
            parent=parent.id if parent else "",
            **self._host.stamp(),
        )
        return IssuedToken(await self._add(command), secret)

    async def revoke(self, ids: Sequence[str], by: str, scope: str | None = None) -> None:
        tokens = {id: token_view(record) for id in ids if (record := self._host.view.token(id)) is not None}
        tokens = {id: token for id, token in tokens.items() if are_within(token.roles, scope)}
        if tokens:
            await self._host.submitter.request(RevokeTokens(tuple(tokens), **self._host.stamp()))
        for token in tokens.values():
            self._audit("revoked", token, by)

    async def resume(self, ids: Sequence[str], by: str, scope: str | None = None) -> None:
        for id in ids:
            token = self._host.view.token(id)
            if token is not None and token.is_suspended and are_within(token.roles, scope):
                times = token.created_at, token.expires_at
                command = AddToken(id, token.user, token.roles, *times, parent=id, **self._host.stamp())
                self._audit("resumed", await self._add(command), by)

    def _audit(self, action: str, token: TokenView, by: str) -> None:
        kind = "session" if token.is_session else "token"
        for observer in self._host.observers:
            observer.tokens_changed(f"{action} {kind} {token.id} of {token.user} ({', '.join(token.roles)})", by)

    async def _add(self, command: AddToken) -> TokenView:
        applied = await self._host.submitter.request(command)
        token = self._host.view.token(command.id)
        if token is None:
            raise UsageError(applied.refused or "the token was revoked", hint="`graft token ls` lists the tokens")
        return token_view(token)


def _validate_roles(roles: Collection[str]) -> tuple[str, ...]:
    if not roles or not all(is_grant(role, USER_ROLES) for role in roles):
        raise UsageError(
            f"a token's roles must be one or more of {', '.join(USER_ROLES)}",
            hint="for a role in a namespace, write ROLE@NAMESPACE",
        )
    return tuple(sorted(set(roles)))
