"""The clocks and random numbers of real tasks. They derive from the seed, and differ between attempts."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from attrs import define

from graft.sim.full.calls import TaskCall
from graft.sim.rng import SplitMix

MAX_SLEEPS: Final = 20_000  # of one call, after which it counts as endless
MIN_PAUSE_SECONDS: Final = 0.01  # a shorter sleep only advances the clock
TICK_SECONDS: Final = 1e-6  # between two readings by the start-up code, which may take very many


class Endless(BaseException):
    """Raised in a task that keeps sleeping."""


@define
class TaskClock:
    """The time of a run's tasks: the flow's time, plus whatever they have spent without pausing."""

    flow_seconds: Callable[[], float]
    ahead_seconds: float = 0.0

    def now(self) -> float:
        return self.flow_seconds() + self.ahead_seconds


@define
class StartUpSources:
    """The `TaskSources` of `migrate` or the lifespan, whose clock starts where that of every run does."""

    _seconds: float
    _rng: SplitMix
    is_clock_read: bool = False

    def now(self) -> float:
        self.is_clock_read = True
        self._seconds += TICK_SECONDS
        return self._seconds

    def seed(self) -> int:
        return self._rng.u64()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # The code may be waiting for a thread, such as that of a pool.
        self._seconds += seconds


@define
class Sources:
    """The `graft.sim.in_process.nondeterminism.TaskSources` of a call, or of the code that `[sim]` names."""

    _clock: TaskClock
    _rng: SplitMix
    _call: TaskCall | None = None
    _sleeps: int = 0

    def now(self) -> float:
        self._clock.ahead_seconds += (1 + hash(self._clock.now()) % 997) / 1e6  # so that measured durations vary
        return self._clock.now()

    def seed(self) -> int:
        return self._rng.u64()

    def sleep(self, seconds: float) -> None:
        if seconds < 0:
            raise ValueError("sleep length must be non-negative")
        if self._call is None:
            self._clock.ahead_seconds += seconds
            return
        self._call.check_alive()
        self._sleeps += 1
        if self._sleeps > MAX_SLEEPS:
            raise Endless
        if seconds < MIN_PAUSE_SECONDS or not self._call.pause(seconds):
            self._clock.ahead_seconds += seconds
        self._call.check_alive()
