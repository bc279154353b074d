"""The token of an outbox row, which also records whether Graft has generated the row's run id.

A field of the payload was rejected for this, because the relays of earlier releases refuse a row with an unknown field.
To them, a token is opaque. The mark covers the id, so an id that an operator has put into the row counts as chosen.
"""

from __future__ import annotations

import secrets
from hashlib import blake2b


def new_token(run_id: str, *, is_id_chosen: bool) -> str:
    token = secrets.token_hex(16)
    return token if is_id_chosen else token + _mark(run_id)


def has_generated_id(token: str, run_id: str) -> bool:
    """Return whether the writer of a row has recorded that Graft generated this id."""
    return token.endswith(_mark(run_id))


def _mark(run_id: str) -> str:
    return "-" + blake2b(run_id.encode(), digest_size=4).hexdigest()
