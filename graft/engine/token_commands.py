"""The commands that `graft.engine.tokens` applies."""

from __future__ import annotations

from graft.engine.command_base import Command


class AddToken(Command):
    """Store the hash of an API token or a browser session, and delete expired ones. Idempotent."""

    tag = 44
    id: str
    user: str
    roles: tuple[str, ...]
    created_at: int
    expires_at: int
    created_by: str = ""
    is_session: bool = False
    parent: str = ""


class RevokeTokens(Command):
    """Delete tokens, and the sessions that were opened with them. Idempotent."""

    tag = 45
    token_ids: tuple[str, ...]
