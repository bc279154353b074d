"""Detection of steps and coroutines that a flow creates but never awaits.

Python only warns about these. In a flow, a forgotten `await` skips steps or makes a condition true, so it fails the
run. A cancellation can legitimately prevent an `await`, so nothing that was created before one is reported.
"""

from __future__ import annotations

from itertools import count
from typing import NamedTuple

from graft.async_flows.exceptions import FlowError


class _Created(NamedTuple):
    name: str
    line: str
    # `FlowLoop.cancellations` at that time.
    cancellations: int


class UnawaitedSteps:
    """The steps of one execution that were created and not awaited yet."""

    def __init__(self) -> None:
        self._numbers = count(1)
        self._created: dict[int, _Created] = {}
        # The numbers of those that have been freed, and so can never be awaited.
        self._dropped: list[int] = []

    def add(self, name: str, line: str, cancellations: int) -> int:
        """Note a new step, and return its number."""
        number = next(self._numbers)
        self._created[number] = _Created(name, line, cancellations)
        return number

    def mark_awaited(self, number: int) -> None:
        self._created.pop(number, None)

    def mark_dropped(self, number: int) -> None:
        if number in self._created:
            self._dropped.append(number)

    def find_mistake(self, cancellations: int, *, has_ended: bool) -> FlowError | None:
        """Return the error for a step that was dropped, or once the flow has ended, for any that was not awaited."""
        numbers = list(self._created) if has_ended else self._dropped
        self._dropped = []
        for number in numbers:
            name, line, earlier_cancellations = self._created.pop(number)
            if earlier_cancellations == cancellations:
                hint = f"write `await {name}(…)`, or run it concurrently with `nursery.start_soon({name}, …)`"
                return FlowError(f"the call of `{name}` at {line} was never awaited", hint=hint)
        return None
