"""What was done to a recorded run from outside, done again in the same order: cancels, pauses, retries and resolutions.

The clock alone cannot place an act. A replay leaves out earlier generations, and one millisecond decides whether a
cancel meets a step. So an act waits for the events that came before it, and an attempt that ended after an act waits
for that act.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Literal

from attrs import frozen

from graft.api.runs import EventView
from graft.engine.commands import CancelRun, Command, PauseRun, ResolveStep, RetryRun, UnpauseRun
from graft.ids import StepKey
from graft.statuses import FINAL, LOST_MEMBER, PAUSES, PERSON

ActKind = Literal["cancel", "pause", "unpause", "retry", "did", "did_not", "generation", "now"]
"""Two kinds only keep the order. `generation`: the run was retried or upgraded. `now`: a live run was recorded."""

MILESTONES: Final = frozenset({*FINAL, "running", "waiting", "uncertain", "backing_off"})


def milestone(event: EventView) -> str:
    """The name of an event that an act can wait for; "" for events that depend on free slots or on the driver."""
    if event.what == "queued" and event.reason == LOST_MEMBER:
        return LOST_MEMBER
    return event.what if event.path and event.what in MILESTONES else ""


@frozen
class RecordedAct:
    """`path`: of its step; "" is the run. `needs`: (path, milestone, how often) that came before it. `delay_us`: after
    the last of these, or after the act before. `value`: the result of a step that `did` happen."""

    kind: ActKind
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
                return PauseRun(key[0], self.reason) if is_held else PauseRun(key[0], PERSON, why=self.reason)
            case "unpause":
                return UnpauseRun(key[0], why=self.reason)
            case "retry":
                return RetryRun(*key, why=self.reason)
            case "did" | "did_not":
                return ResolveStep(*key, self.kind == "did", self.value, self.reason)
        return None


class ActSequence:
    """Calls `begin` with each act when its turn has come. The caller answers with `finish`."""

    def __init__(self, acts: Sequence[RecordedAct], begin: Callable[[RecordedAct], None]) -> None:
        self._acts, self._begin = acts, begin
        self._done = 0
        self._seen = Counter[tuple[str, str]]()
        self._ended = set[str]()  # paths; after an edit a step may end without the milestone that an act needs
        self._missing: list[tuple[str, str, int]] | None = None  # of the next act; None: no act waits
        self._held: dict[int, list[Callable[[], None]]] = {}

    def start(self) -> None:
        """Let the next act wait for its turn."""
        if self._done < len(self._acts):
            self._missing = list(self._acts[self._done].needs)
            self.see(())

    def see(self, events: Iterable[EventView]) -> None:
        for event in events:
            self._seen[event.path, milestone(event)] += 1
            if event.what in FINAL:
                self._ended.add(event.path)
        while self._missing and self._is_met(*self._missing[-1]):
            self._missing.pop()
        if not self._missing:
            self.force()

    def _is_met(self, path: str, what: str, times: int) -> bool:
        return self._seen[path, what] >= times or path in self._ended

    def force(self) -> bool:
        """Begin the act that waits, whatever it still needs. False: no act waits."""
        if self._missing is None:
            return False
        self._missing = None
        self._begin(self._acts[self._done])
        return True

    def finish(self) -> None:
        self._done += 1
        for call in self._held.pop(self._done, ()):
            call()
        self.start()

    def call_after(self, acts: int, call: Callable[[], None]) -> None:
        """Call it as soon as so many acts are done."""
        if acts <= self._done:
            call()
        else:
            self._held.setdefault(acts, []).append(call)
