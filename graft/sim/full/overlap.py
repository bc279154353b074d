"""The schedule of a trial in which one step pauses while another runs.

Both wait at their start until the other has arrived, and no further task runs. Other tasks then wait until both have
returned. So the state at that moment depends only on how these two were interleaved, and a trial that never pauses the
first is a serial order to compare it with.

Every wait has a limit, because the steps may never meet, or the second may need a lock that the first holds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from graft.sim.flow.task_faults import Pause
from graft.sim.flow.world import FlowWorld
from graft.sim.full.calls import TaskCall
from graft.sim.full.effects import holds_lock
from graft.sim.full.snapshots import Contents, Snapshot
from graft.sim.heap import MICRO

MAX_PAUSE_SECONDS: Final = 20.0
MAX_HOLD_SECONDS: Final = 60.0  # of a call that has not started
TICK_SECONDS: Final = 0.1
MAX_RESULT_CHARACTERS: Final = 10_000


class Overlap:
    """The schedule of one run. `capture` takes a snapshot, and `now` reads the clock of the tasks.

    Attributes:
        calls: The first call of each of the two steps, by path.
        seconds: The duration of each of those that has ended.
        state: The state and the two results once both steps have returned, unless another task has interfered.
        is_reached: The second step was started at the pause.
        has_paused: The first step has stopped there. An async task continues until it awaits something.
        has_waited: The first step had to continue before the second had finished.
    """

    def __init__(
        self, pause: Pause, world: FlowWorld, capture: Callable[[], Snapshot], now: Callable[[], float]
    ) -> None:
        self.pause = pause
        self.calls: dict[str, TaskCall] = {}
        self.seconds: dict[str, float] = {}
        self.state: Snapshot | None = None
        self.is_reached = False
        self.has_paused = False
        self.has_waited = False
        self._world = world
        self._capture = capture
        self._now = now
        self._running = 0
        self._results: dict[str, str] = {}
        self._is_over = False
        self._changed = trio.lowlevel.ParkingLot()

    def includes(self, call: TaskCall) -> bool:
        return call.path in (self.pause.first, self.pause.second)

    async def take_turn(self, call: TaskCall) -> None:
        """Wait until a call may start."""
        if self.includes(call) and self.calls.setdefault(call.path, call) is call:
            self._wake()
            if len(self.calls) == 1:
                self._tick()
        with trio.move_on_after(_within_timeout(MAX_HOLD_SECONDS, call)) as scope:
            while not (self._is_over or self._may_start(call)):
                await self._changed.park()
        self._is_over |= scope.cancelled_caught
        self._running += 1

    def _may_start(self, call: TaskCall) -> bool:
        have_met = len(self.calls) == 2
        if call is self.calls.get(self.pause.first):
            return have_met and not self._running
        if call is self.calls.get(self.pause.second):
            return self.is_reached or self.pause.first in self.seconds
        return self.includes(call) or not have_met

    def _wake(self) -> None:
        """Wake the waiting calls. Unlike Trio, the heap can be used from the thread of a task."""
        self._world.cluster.heap.after(0, self._unpark)

    def _unpark(self) -> None:
        self._changed.unpark_all()

    def _tick(self) -> None:
        """Keep the simulator from skipping to the flow's next timer, since it does not see the waits of tasks."""
        self._changed.unpark_all()
        if not self._is_over:
            self._world.cluster.after(int(TICK_SECONDS * MICRO), self._tick)

    def reach(self, call: TaskCall, wait: Callable[[float], bool]) -> None:
        """Run the second step if a call is at the pause. `wait` suspends that call, and returns whether it could."""
        is_due = call is self.calls.get(self.pause.first) and len(call.accesses) == self.pause.position
        if not is_due or self._is_over or holds_lock(call):
            return
        self._world.log(f"`{call.path}` pauses before it {call.accesses[-1].text}", call.member)
        self.is_reached = True
        self._wake()
        waited_seconds = 0.0
        while self.pause.second not in self.seconds and waited_seconds < _within_timeout(MAX_PAUSE_SECONDS, call):
            if not wait(seconds := max(TICK_SECONDS, waited_seconds / 2)):
                break
            waited_seconds += seconds
        self.has_paused = waited_seconds > 0
        self.has_waited = self.has_paused and self.pause.second not in self.seconds

    def note_result(self, call: TaskCall, value: object) -> None:
        if self.includes(call):
            self._results[call.path] = f"{call.path}: {value!r}"[:MAX_RESULT_CHARACTERS]

    def finish(self, call: TaskCall) -> None:
        """Note that a call has ended, in any way."""
        self._running -= 1
        self._wake()
        if call is self.calls.get(call.path):
            self.seconds[call.path] = self._now() - call.started_at
        if len(self._results) == 2 and not self._is_over:
            self.state = self._capture() | {"the results": Contents.of("result", self._results.values())}
        # The retry of a failed call may follow a long backoff.
        self._is_over |= len(self._results) == 2 or (len(self.seconds) == 2 and not self._will_retry())

    def _will_retry(self) -> bool:
        return all(call.has_returned or call.assignment.node.retry for call in self.calls.values())


def _within_timeout(seconds: float, call: TaskCall) -> float:
    timeout_ms = call.assignment.node.timeout_ms
    return seconds if timeout_ms is None else min(seconds, timeout_ms / 4000)
