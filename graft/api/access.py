"""Records of API tokens, browser sessions, audit chains and idempotent requests (`graft.web.idempotency`).

A secret has 256 random bits, so a fast, unsalted hash protects it. The hash is also its id. The caller generates the
secret and sends only the id, which keeps the secret out of the log and makes a repeated request harmless.
"""

from __future__ import annotations

import os
from hashlib import sha256
from typing import Final

from attrs import field, frozen

SECRET_PREFIX: Final = "graft_"  # lets secret scanners recognize a leaked token
USER_PREFIX: Final = "token:"  # no certificate can have such a name, so a token cannot impersonate an approver
ID_LENGTH: Final = 32
DEFAULT_LIFETIME_SECONDS: Final = 30 * 86_400
MAX_LIFETIME_SECONDS: Final = 366 * 86_400

PAGE_ENTRIES: Final = 500

MAX_RESPONSE_BYTES: Final = 16 << 10


@frozen
class TokenView:
    """An API token or a browser session, without its secret.

    Attributes:
        id: The hash of the secret.
        user: The name under which its holder acts. For an API token, this is `token:NAME`.
        roles: The roles that it grants.
        created_at: Unix time in milliseconds, like `expires_at`.
        created_by: The user who created an API token.
        is_session: True for a browser session.
        is_suspended: True from a restore until an operator resumes it.
    """

    id: str
    user: str
    roles: tuple[str, ...]
    created_at: int
    expires_at: int
    created_by: str = ""
    is_session: bool = False
    is_suspended: bool = False


@frozen
class IssuedToken:
    """A new token with its secret, which cannot be retrieved later."""

    token: TokenView
    secret: str = field(repr=False)


def generate_secret() -> str:
    return SECRET_PREFIX + os.urandom(32).hex()


def token_id(secret: str) -> str:
    return sha256(secret.encode(errors="replace")).hexdigest()[:ID_LENGTH]


@frozen
class AuditPage:
    """Consecutive entries of an audit chain, and the state of that chain.

    Attributes:
        first: The sequence number of the chain's oldest retained entry.
        last: The sequence number of its newest entry, or 0.
        last_hash: The hash of that entry.
        entries: JSON objects as they are stored, oldest first. Missing ones are omitted.
    """

    first: int
    last: int
    last_hash: str
    entries: tuple[bytes, ...]


@frozen
class Receipt:
    """The state of an idempotency key.

    Attributes:
        fingerprint: A hash of the request.
        request_id: A unique id, chosen by the attempt that claimed the key.
        response: The encoded response, or empty while the outcome is unknown.
    """

    fingerprint: str
    request_id: str
    response: bytes = b""
