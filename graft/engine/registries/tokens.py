"""API tokens and browser sessions. Expired ones are deleted when the next one is added, so they need no timer."""

from __future__ import annotations

from typing import Final

from graft.engine.commands import AddToken, RevokeTokens
from graft.engine.records import Token
from graft.engine.state import State

MAX_TOKENS: Final = 1000
MAX_SESSIONS: Final = 10_000
MAX_USER_SESSIONS: Final = 100


def add(s: State, command: AddToken) -> str | None:
    """Store a token, or return the reason for rejecting it."""
    for name in sorted(name for name, token in s.tokens.items() if token.expires_at <= command.created_at):
        s.delete(s.tokens[name])
    if (existing := s.tokens.get(command.id)) is not None:
        if command.parent == command.id:
            s.edit(existing)
            existing.is_suspended = False
        return None
    if command.parent and command.parent not in s.tokens:
        return "the token was revoked"
    if command.is_session:
        _evict_session(s, command.user)
    elif sum(not token.is_session for token in s.tokens.values()) >= MAX_TOKENS:
        return f"the limit of {MAX_TOKENS} API tokens is reached"
    s.add(
        Token(
            name=command.id,
            user=command.user,
            roles=command.roles,
            created_at=command.created_at,
            expires_at=command.expires_at,
            created_by=command.created_by,
            is_session=command.is_session,
            parent=command.parent,
        )
    )
    return None


def revoke(s: State, command: RevokeTokens) -> None:
    ids = set(command.token_ids) & s.tokens.keys()
    for name in sorted(ids | {token.name for token in s.tokens.values() if token.parent in ids}):
        s.delete(s.tokens[name])


def suspend(s: State) -> None:
    """End all sessions and suspend all tokens, since a backup lacks the revocations that followed it."""
    for _, token in sorted(s.tokens.items()):
        if token.is_session:
            s.delete(token)
        else:
            s.edit(token)
            token.is_suspended = True


def _evict_session(s: State, user: str) -> None:
    """Delete the oldest session at a limit. The user's limit comes first, so that one user cannot evict the others."""
    sessions = [token for token in s.tokens.values() if token.is_session]
    own = [token for token in sessions if token.user == user]
    for candidates, limit in ((own, MAX_USER_SESSIONS), (sessions, MAX_SESSIONS)):
        if len(candidates) >= limit:
            s.delete(min(candidates, key=lambda token: (token.created_at, token.name)))
            return
