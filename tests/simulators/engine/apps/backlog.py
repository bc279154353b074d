"""Trials in which the runs of an app wait on disk."""

from __future__ import annotations

from typing import Final

from attrs import evolve

from graft.engine import Applied
from graft.engine.backlog import rows
from graft.engine.backlog.policy import Policy
from graft.engine.commands import Command, ShelveRuns, WakeRuns
from graft.sim.faults import Fault
from graft.sim.rng import stream
from tests.simulators.engine.apps.faults import draw_app
from tests.simulators.engine.apps.world import AppWorld
from tests.simulators.engine.trial import Trial
from tests.simulators.engine.world import MS

MAX_BURST: Final = 6
RECOVER: Final = "recover"
"""The fault of `tests.simulators.engine.apps.recoveries`."""


def draw_backlog(seed: int) -> Trial:
    """Draw a seed's trial of an app, and add a burst of starts. Half of the trials also have recoveries."""
    trial = draw_app(seed)
    rng = stream(seed, "burst")
    starts = [Fault("start_run", rng.below(100) * MS, seed=rng.u64() >> 32) for _ in range(rng.between(2, MAX_BURST))]
    rng = stream(seed, "recoveries")
    count = rng.choice((0, 0, 1, 2))
    recoveries = [Fault(RECOVER, rng.below(rng.choice((200, 1500))) * MS, seed=rng.u64() >> 32) for _ in range(count)]
    faults = sorted((*trial.faults, *starts, *recoveries), key=lambda fault: fault.delay_us)
    return evolve(trial, faults=tuple(faults), has_backlog=True)


class BacklogWorld(AppWorld):
    """A world whose leader runs the real policy with a tiny window, and also shelves runs at random."""

    def __init__(self, trial: Trial) -> None:
        super().__init__(trial)
        self._shelving = stream(trial.seed, "shelving")
        self._window = self._shelving.below(3)
        self._policy = Policy(self.engine.state, self._window)
        self._round_at: int | None = None
        self._is_in_flight = False

    def apply(self, command: Command) -> Applied:
        applied = super().apply(command)
        self.fired.update(f"shelved_{lane.kind}" for lane in self.engine.state.lanes.values())
        if not isinstance(command, ShelveRuns | WakeRuns) and self._shelving.chance(100):
            runs = tuple(run.no for run in self.engine.state.live_runs() if self._shelving.chance(500))
            self.call_later(self._shelving.below(10), self.submit, ShelveRuns(runs))
        self._schedule_round(0)
        return applied

    def take_over(self) -> None:
        super().take_over()
        self._schedule_round(0)

    def _schedule_round(self, delay_ms: int) -> None:
        at = self.elapsed_ms + delay_ms
        if self._round_at is None or at < self._round_at:
            self._round_at = at
            self.call_later(delay_ms, self._start_round, at)

    def _start_round(self, at: int) -> None:
        if at != self._round_at:
            return
        self._round_at = None
        if self._is_in_flight:
            return
        state = self.engine.state
        if self._policy.state is not state:
            self._policy = Policy(state, self._window)
        if commands := self._policy.commands(self.now, self.wall):
            self._is_in_flight = True
            self.call_later(self._shelving.below(10), self._finish_round, commands)
        elif any(map(state.shelf.first, (rows.ENGINE_TIMERS, rows.WALL_TIMERS, rows.CLOCK_TIMERS))):
            # Without a timer there are only the periodic reviews, with which the world would never be idle.
            self._schedule_round(self._policy.idle_ms(self.now, self.wall) or 1)

    def _finish_round(self, commands: list[Command]) -> None:
        """Apply a round, of which a command may be lost or repeated."""
        for command in commands:
            for _ in range(self._shelving.choice((0, 2)) if self._shelving.chance(100) else 1):
                self.apply(command)
        self._is_in_flight = False
        self._schedule_round(0)

    def wake_blocked(self) -> None:
        """Check that a healed and idle world has woken every run that can continue. Then wake the others."""
        state = self.engine.state
        assert {lane.kind for lane in state.lanes.values()} <= {"key", "message"}, f"{state.lanes} are not drained"
        applied = self.submit(WakeRuns(tuple(map(rows.run_of, state.shelf.index(rows.SHELVED)))))
        assert not applied.effects, f"the shelved runs have missed {applied.effects}"
