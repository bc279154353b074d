"""The record of one call of a real task."""

from __future__ import annotations

from collections import Counter

from attrs import Factory, define

from graft.sim.full.snapshots import Snapshot
from graft.worker.assignment import Assignment


@define(eq=False)
class TaskCall:
    """A call of a task function.

    Attributes:
        path: The step path, qualified by its run.
        name: The step's name in `[sim]`.
        previous: The call that this one repeats.
        error: The exception that it raised, or "". An interrupted call neither returns nor raises.
        before: The state at its start. Like `after`, it is captured only for a repeat.
        is_isolated: No other step acted while it ran.
        is_consecutive: No other task acted since the start of the previous call.
        served: Its position in the recordings, which started at `served_before`.
    """

    assignment: Assignment
    path: str
    name: str
    member: str
    previous: TaskCall | None = None
    has_returned: bool = False
    error: str = ""
    before: Snapshot = Factory(dict)
    after: Snapshot = Factory(dict)
    is_isolated: bool = False
    is_consecutive: bool = False
    served: Counter[str] = Factory(Counter)
    served_before: Counter[str] = Factory(Counter)

    @property
    def key(self) -> tuple[str, str]:
        return self.path, self.assignment.idempotency_key

    @property
    def follows_success(self) -> bool:
        """True if an earlier call returned, and so its result was lost."""
        earlier = self.previous
        while earlier is not None and not earlier.has_returned:
            earlier = earlier.previous
        return earlier is not None

    def repeat(self, previous: TaskCall) -> None:
        """Mark this call as a repeat. It gets the same recorded responses, unless they made the previous one fail."""
        self.previous = previous
        self.served_before = previous.served if previous.error else previous.served_before
        self.served = self.served_before.copy()
