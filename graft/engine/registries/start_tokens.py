"""The tokens of accepted starts, which make a start idempotent for longer than its run exists.

A relay repeats a start until it has deleted the outbox row. By then the run may have released its alias, or have been
removed together with its id. A token is a row of the `keys` table that outlives both, and uses no memory. Its value
packs the day on which it was last seen and the number of its run.

The entry that creates a run also records its token. A start that finds an existing run has to be compared with that by
the service, so a second entry records its token. Nobody learns of the match before then, and if another try creates a
run in between, that one counts.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import StartRun
from graft.engine.records import id_key
from graft.engine.state import State

PREFIX: Final = b"started:"
LIFETIME_DAYS: Final = 30
ACCEPTED: Final = "a start with this token has been accepted"

_DAY_MS: Final = 86_400_000
_RUN_BITS: Final = 44


def token_key(token: str) -> bytes:
    return PREFIX + id_key(token)


def run_of(value: int) -> int:
    """Return the number of the run in a token's row."""
    return value % (1 << _RUN_BITS)


def is_expired(value: int, wall_ms: int) -> bool:
    return wall_ms // _DAY_MS - (value >> _RUN_BITS) > LIFETIME_DAYS


def accepted_run(s: State, command: StartRun) -> int:
    """Return the number of the run that already stands for a start with a token, or 0."""
    if not command.token:
        return 0
    return run_of(s.known_ids[token_key(command.token)]) or command.joined_run


def record(s: State, command: StartRun, run_no: int) -> None:
    """Remember the token of a start, if it has one, or restart its lifetime."""
    if command.token:
        s.claim_id(token_key(command.token), (s.meta.wall // _DAY_MS) << _RUN_BITS | run_no)
