"""Replicated blob ownership. Claims are rows of the `keys` table, so they use no memory."""

from __future__ import annotations

from graft.engine.commands import ClaimBlobs, ReleaseClaims
from graft.engine.state import State


def claim(s: State, command: ClaimBlobs) -> None:
    for key in command.claims:
        s.claim_id(key, max(1, s.meta.wall))


def release(s: State, command: ReleaseClaims) -> None:
    for key in command.claims:
        if s.known_ids.get(key, 0) < command.before:
            s.write("keys", key, None)
            s.known_ids[key] = 0
