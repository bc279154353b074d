"""Views of API tokens and browser sessions."""

from __future__ import annotations

from graft.api.access import TokenView
from graft.engine.records import Token


def token_view(token: Token) -> TokenView:
    return TokenView(
        token.name,
        token.user,
        token.roles,
        token.created_at,
        token.expires_at,
        token.created_by,
        token.is_session,
        token.is_suspended,
    )
