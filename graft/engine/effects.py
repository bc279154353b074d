"""What the engine asks of its shell. Effects are hints: the state is the truth, and after a restart the shell
derives them again from it (`Engine.outstanding`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from graft.ids import StepKey

Change = tuple[str, bytes, bytes | None]
"""`(table, key, value)` for the store; a value of None deletes the key."""

LazyChange = tuple[str, bytes, Callable[[], bytes | None]]
"""The same for readers, with a function that gives the value as it is then."""


class StartAttempt(msgspec.Struct, frozen=True):
    """Run the step's code on `member`. Answered by `AttemptSettled` with the same token."""

    key: StepKey
    token: int
    attempt: int
    member: str
    incarnation: int


class CancelAttempt(msgspec.Struct, frozen=True):
    """Stop the attempt. Answered by `AttemptSettled`, as its start is."""

    key: StepKey
    token: int
    member: str
    incarnation: int
    reason: str


class Decide(msgspec.Struct, frozen=True):
    """Evaluate the expressions of a step, or what ends a scope (ordinal NONE). Answered by `Decided`.

    `level`: how many layers of its node (`Node.layers`) the step is inside of; what they ask was decided before.
    """

    key: StepKey
    generation: int
    level: int = 0


class RunEnded(msgspec.Struct, frozen=True):
    run: int
    run_id: str
    status: str


class RunRemoved(msgspec.Struct, frozen=True):
    """Nothing can be read of the run any more: what members keep of it beside the state is to go.

    `plans`: the hashes of those that it had, which it was perhaps the last to use.
    """

    run: int
    run_id: str
    plans: tuple[str, ...]


class Happened(msgspec.Struct, frozen=True):
    """New history of a run. `events` rows are `(scope, ordinal, what, reason, attempt)`; ordinal NONE: the scope."""

    run: int
    run_id: str
    index: int
    wall: int
    events: tuple[tuple[int, int, str, str, int], ...]


Effect = StartAttempt | CancelAttempt | Decide | RunEnded | RunRemoved | Happened


class Applied(msgspec.Struct, frozen=True):
    """What one command came to. `result` depends on the command; `refused` says why nothing changed."""

    index: int
    result: Any
    refused: str | None
    effects: tuple[Effect, ...]
