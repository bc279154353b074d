"""Ordered replay of the external operations on a recorded run: cancels, pauses, retries and resolutions.

Timestamps alone cannot position an operation. A replay omits earlier generations, and one millisecond can decide
whether a cancel hits a step. So an operation waits for the events that preceded it, and an attempt that finished after
an operation waits for that operation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Literal

from attrs import frozen

from graft.api.runs import EventView
from graft.engine.commands import CancelRun, Command, PauseRun, ResolveStep, RetryRun, UnpauseRun
from graft.ids import StepKey
from graft.statuses import FINAL, LOST_MEMBER, MANUAL, PAUSES

OperationKind = Literal["cancel", "pause", "unpause", "retry", "did", "did_not", "generation", "now"]
"""Two kinds are only ordering markers: `generation` (a retry or upgrade) and `now` (the end of a live recording)."""

MILESTONES: Final = frozenset({*FINAL, "running", "waiting", "uncertain", "backing_off"})


def milestone(event: EventView) -> str:
    """Return the name under which an operation can wait for an event, or "" if the event depends on scheduling."""
    if event.what == "queued" and event.reason == LOST_MEMBER:
        return LOST_MEMBER
    return event.what if event.path and event.what in MILESTONES else ""


@frozen
class RecordedOperation:
    """An external operation on a recorded run.

    Attributes:
        path: The target step, or "" for the run.
        needs: The (path, milestone, count) triples that preceded the operation.
        delay_us: The delay after the last of those, or after the previous operation.
        value: The result of a step that was resolved as `did`.
    """

    kind: OperationKind
    path: str = ""
    reason: str = ""
    needs: tuple[tuple[str, str, int], ...] = ()
    delay_us: int = 0
    value: bytes | None = None

    def command(self, key: StepKey) -> Command | None:
        match self.kind:
            case "cancel":
                return CancelRun(*key, self.reason)
            case "pause":
                is_held = self.reason in PAUSES
                return PauseRun(key[0], self.reason) if is_held else PauseRun(key[0], MANUAL, note=self.reason)
            case "unpause":
                return UnpauseRun(key[0], note=self.reason)
            case "retry":
                return RetryRun(*key, note=self.reason)
            case "did" | "did_not":
                return ResolveStep(*key, self.kind == "did", self.value, self.reason)
        return None


class OperationSequence:
    """A sequencer that calls `begin` when an operation is due, and waits for `finish` before the next one."""

    def __init__(self, operations: Sequence[RecordedOperation], on_due: Callable[[RecordedOperation], None]) -> None:
        self._operations, self._on_due = operations, on_due
        self._done = 0
        self._seen = Counter[tuple[str, str]]()
        self._finished = set[str]()  # after an edit, a step may finish without the awaited milestone
        self._missing: list[tuple[str, str, int]] | None = None  # None if no operation is waiting
        self._held: dict[int, list[Callable[[], None]]] = {}

    def start(self) -> None:
        """Start waiting for the next operation's milestones."""
        if self._done < len(self._operations):
            self._missing = list(self._operations[self._done].needs)
            self.observe(())

    def observe(self, events: Iterable[EventView]) -> None:
        for event in events:
            self._seen[event.path, milestone(event)] += 1
            if event.what in FINAL:
                self._finished.add(event.path)
        while self._missing and self._is_met(*self._missing[-1]):
            self._missing.pop()
        if not self._missing:
            self.force()

    def _is_met(self, path: str, name: str, times: int) -> bool:
        return self._seen[path, name] >= times or path in self._finished

    def force(self) -> bool:
        """Start the waiting operation regardless of its milestones. Return False if there is none."""
        if self._missing is None:
            return False
        self._missing = None
        self._on_due(self._operations[self._done])
        return True

    def finish(self) -> None:
        self._done += 1
        for call in self._held.pop(self._done, ()):
            call()
        self.start()

    def call_after(self, count: int, call: Callable[[], None]) -> None:
        """Run a callback once the given number of operations has finished."""
        if count <= self._done:
            call()
        else:
            self._held.setdefault(count, []).append(call)
