"""The engine's requests to its driver.

Effects are hints. After a restart, the driver derives them from the state again (`Engine.outstanding`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from graft.ids import StepKey

Change = tuple[str, bytes, bytes | None]
"""`(table, key, value)` for the store; a value of None deletes the key."""

LazyChange = tuple[str, bytes, Callable[[], bytes | None]]
"""A change whose current value is encoded only when it is read."""


class StartAttempt(msgspec.Struct, frozen=True):
    """Run a step on `member`. The response is `AttemptSettled` with the same token."""

    key: StepKey
    token: int
    attempt: int
    member: str
    incarnation: int


class CancelAttempt(msgspec.Struct, frozen=True):
    """Stop an attempt. The response is its `AttemptSettled`."""

    key: StepKey
    token: int
    member: str
    incarnation: int
    reason: str


class Decide(msgspec.Struct, frozen=True):
    """Evaluate the expressions of a step, or of a scope (ordinal NONE). The response is `Decided`.

    `level` counts the enclosing `Node.layers`, whose expressions are already evaluated.
    With the scope NONE, it asks for the start of a finished run's successor, and the response is `PassMessages`.
    """

    key: StepKey
    generation: int
    level: int = 0


class RunEnded(msgspec.Struct, frozen=True):
    run: int
    run_id: str
    status: str


class PlansReleased(msgspec.Struct, frozen=True):
    """Notice that deployed versions were deleted, so their plans and bundles may now be unused."""

    plans: tuple[str, ...]


class ReleaseReduced(msgspec.Struct, frozen=True):
    """Notice that a release has become current and removed schedules or triggers, which members log."""

    message: str


class RunRemoved(msgspec.Struct, frozen=True):
    """Notice that a run was removed, so members can delete its local data. `plans` may now be unused."""

    run: int
    run_id: str
    plans: tuple[str, ...]


class Announced(msgspec.Struct, frozen=True):
    """Notice of news for a run's callers. A topic is one in `graft.engine.records`, or the number of a request.

    None stands for all topics.
    """

    run: int
    topics: tuple[int, ...] | None


class HistoryEvent(NamedTuple):
    """A status change or other event of a step, or of its scope if `ordinal` is NONE."""

    scope: int
    ordinal: int
    kind: str
    reason: str
    attempt: int  # for a run: its generation


class Happened(msgspec.Struct, frozen=True):
    """The events that one log entry added to a run's history."""

    run: int
    run_id: str
    index: int
    wall: int
    events: tuple[HistoryEvent, ...]
    cost: float = 0.0  # what the entry charged to the run, for metrics; not part of the stored history


Effect = (
    StartAttempt
    | CancelAttempt
    | Decide
    | RunEnded
    | PlansReleased
    | ReleaseReduced
    | RunRemoved
    | Happened
    | Announced
)


class Applied(msgspec.Struct, frozen=True):
    """The outcome of a command: its command-specific result, the reason if it was rejected, and its effects."""

    index: int
    result: Any
    refused: str | None
    effects: tuple[Effect, ...]
