"""The graph of the runs that wait for each other, and its cycles."""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import NamedTuple

from graft.engine.records import NONE, STATE_TOPIC
from graft.ids import StepKey
from graft.sim.flow.interfaces import FlowMember


class Wait(NamedTuple):
    """A wait of one run for another. `step` has the ordinal `NONE` if the run itself is queued."""

    step: StepKey
    target: int
    # What it waits for, as in "the result of".
    subject: str


class WaitGraph:
    """The waits and the timers of the live runs, as the leader of an idle cluster sees them.

    Attributes:
        waits: The waits of each run.
        timers: The milliseconds until the next timer of each run that has one.
    """

    def __init__(self, leader: FlowMember) -> None:
        self._state = leader.orchestrator.engine.state
        self.waits: dict[int, list[Wait]] = {}
        for wait in sorted((*self._peer_waits(), *self._key_waits())):
            self.waits.setdefault(wait.step[0], []).append(wait)

        self.timers: dict[int, int] = {}
        live = {run.no for run in self._state.live_runs()}
        stamp = leader.orchestrator.time.stamp()
        for timers, clock in ((self._state.timers, "now"), (self._state.wakes, "wall")):
            for due, run, scope, ordinal in timers:
                # The engine leaves the timers of finished steps in its heaps.
                if run in live and (ordinal == NONE or (run, scope, ordinal) in self._state.steps):
                    self.timers[run] = min(due - stamp[clock], self.timers.get(run, due))

    def _peer_waits(self) -> Iterator[Wait]:
        for key, step in self._state.steps.items():
            if step.peer is None or not step.awaits_peer:
                continue
            if step.peer.topic == STATE_TOPIC:
                subject = "a new state of"
            elif step.peer.topic > 0:
                subject = "a reply from"
            else:
                subject = "the end of"
            yield Wait(key, step.peer.no, subject)

    def _key_waits(self) -> Iterator[Wait]:
        keys = self._state.keys
        for key, holders in keys.holders.items():
            for waiter in keys.waiting(key):
                for run in {holder[0] for holder in holders} - {waiter[0]}:
                    yield Wait(waiter, run, f"the concurrency key `{key}`, held by")

    def awaited_by(self, run: int) -> set[int]:
        """Return the runs that a run waits for, directly or through others."""
        found = set[int]()
        pending = [run]
        while pending:
            targets = {wait.target for wait in self.waits.get(pending.pop(), ())}
            pending += targets - found
            found |= targets
        return found

    def find_cycle(self, excused: Container[int]) -> tuple[Wait, ...]:
        """Return a cycle, if there is one in which no run has a timer or is among the `excused`."""
        stuck = {run for run in self.waits if run not in self.timers and run not in excused}
        # A run that waits for none of the remaining ones is in no cycle.
        while free := {run for run in stuck if not any(wait.target in stuck for wait in self.waits[run])}:
            stuck -= free
        if not stuck:
            return ()

        trail: dict[int, Wait] = {}
        run = min(stuck)
        while run not in trail:
            trail[run] = next(wait for wait in self.waits[run] if wait.target in stuck)
            run = trail[run].target
        return tuple(trail.values())[list(trail).index(run) :]
