"""The observations of an execution that let an exception park its run (`graft.engine.operations.parking`).

An exception unwinds the function as in any Python program, since nothing tells in advance whether it will be caught.
That may take several events, because branches are cancelled and `finally` blocks await steps. The engine later rewinds
the journal to where this began. A step's exception knows that position. For the flow's own exception, it is the first
one at which a task ended with it, or made or cancelled a call while handling it.
"""

from __future__ import annotations

import asyncio

from graft.async_flows.exceptions import MAX_DEPTH, origin_of, position_of
from graft.plan.calls import Parking


class ParkingObserver:
    """The observer of one execution of a flow with `on_error="park"`."""

    def __init__(self, fail_on: tuple[type[BaseException], ...]) -> None:
        self._fail_on = fail_on

        # The position at which each exception was first seen, by its `id`. The reference keeps that unique.
        self._sightings: dict[int, tuple[int, BaseException]] = {}

        # The positions at which a signal or an approval has timed out, or an approval was rejected.
        self._refusals: set[int] = set()

        # The ordinal of the wait that has received the latest message, or 0.
        self._message = 0

        # The position of that message, and those at which the calls ended that it has led to.
        self._consequences: set[int] = set()

        # The published fields before that message.
        self._fields: dict[str, bytes] = {}

        # The first position since that message at which the flow has replied to any request, or 0.
        self._replied_at = 0

    def note_exception(self, error: BaseException | None, position: int) -> None:
        if error is not None and origin_of(error) is None:
            self._sightings.setdefault(id(error), (position, error))

    def note_refusal(self, position: int) -> None:
        self._refusals.add(position)

    def note_message(self, ordinal: int, position: int, fields: dict[str, bytes]) -> None:
        self._message = ordinal
        self._consequences = {position}
        self._fields = fields
        self._replied_at = 0

    def note_outcome(self, cause: int, position: int) -> None:
        """Note the end of a call that was made or cancelled at the position `cause`."""
        if cause in self._consequences:
            self._consequences.add(position)

    def note_reply(self, position: int) -> None:
        self._replied_at = self._replied_at or position

    def is_deliberate(self, error: BaseException) -> bool:
        """Return whether an exception fails the run. A group does only if all its members would."""
        if isinstance(error, self._fail_on):
            return True
        if isinstance(error, BaseExceptionGroup):
            return all(map(self.is_deliberate, error.exceptions))
        if (origin := origin_of(error)) is not None:
            return origin.position in self._refusals
        # Timeout blocks replace the cancellation of their body with a TimeoutError.
        return isinstance(error, TimeoutError) and isinstance(error.__context__, asyncio.CancelledError)

    def describe(
        self, error: BaseException | None, ended_at: int, seen: int, fields: dict[str, bytes], *, has_unwound: bool
    ) -> Parking:
        """Return the request to park a function that has ended. `fields` are those that it has published by now."""
        position = self._raised_at(error) or ended_at
        reruns_call = position == position_of(error)
        # A caller that has its reply relies on the state which a rejection would discard.
        if position not in self._consequences or 0 < self._replied_at <= seen:
            return Parking(position, reruns_call, has_unwound)
        changed = [name for name, value in fields.items() if self._fields.get(name) != value]
        restored = tuple((name, self._fields.get(name)) for name in changed)
        return Parking(position, reruns_call, has_unwound, self._message, restored)

    def _raised_at(self, error: BaseException | None, depth: int = 0) -> int:
        """Return the position at which an exception began to unwind the flow, or 0 if it was not seen before."""
        if error is None or depth > MAX_DEPTH:
            return 0
        if (origin := origin_of(error)) is not None and origin.position:
            return origin.position
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else (error.__cause__ or error.__context__,)
        positions = [self._raised_at(member, depth + 1) for member in members]
        if id(error) in self._sightings:
            positions.append(self._sightings[id(error)][0])
        return min(filter(None, positions), default=0)
