"""A deterministic Trio event loop, so that a seed produces the same run in every process.

* Task order is shuffled by the seed (`TaskShuffler`).
* Time jumps to the next deadline (`VirtualClock`), and each loop iteration takes 10 µs.
* Equal deadlines fire in creation order, and tasks hash by serial number, instead of by `id()`.
* Threads are simulated by `graft.sim.full.threads`.

External events (messages, disk completions, step results and faults) are on one heap that runs between loop iterations,
which is much cheaper than a task per message. While an event is due, an iteration may run only some of the runnable
tasks, so a crash can occur at any await.
"""

from __future__ import annotations

import itertools
import math
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from heapq import heappush
from types import SimpleNamespace
from typing import Any, Final

import trio
from attrs import Factory, define, fields
from trio._core import _run

from graft.engine.driver.result_limits import ResultLimits
from graft.errors import UsageError
from graft.plan.spilled import MAX_JSON_BYTES
from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.interfaces import NotSimulated
from graft.sim.full.process import process_of
from graft.sim.full.threads import MAX_START_US, SimulatedThreads
from graft.sim.full.user_frames import in_step
from graft.sim.heap import MICRO, Heap
from graft.sim.patches import patched
from graft.sim.rng import SplitMix
from graft.sim.services.runs import ServiceRun, call_blocking
from graft.worker import heartbeat

Task = trio.lowlevel.Task

BETWEEN: Final = 250  # per mille chance that due events run before the next iteration
ITERATION_US: Final = 10  # duration of a loop iteration
MAX_ITERATIONS: Final = 5_000  # consecutive iterations without going idle
MAX_QUIET: Final = 100_000  # consecutive events that wake no task
MAX_IDLE: Final = 100  # waits with nothing scheduled; a few occur at startup and shutdown
PRIVATE: Final = ("_ALLOW_DETERMINISTIC_SCHEDULING", "_r", "Deadlines", "GLOBAL_RUN_CONTEXT", "sniffio_library")
"""The Trio internals that this module depends on."""


class Stalled(Exception):
    """Raised when the members deadlock or livelock."""


class HeapEvents:
    """A runner for heap events. An error aborts the run, but events continue so that members can shut down."""

    def __init__(self, heap: Heap, abort: Callable[[Exception], None]) -> None:
        self._heap, self._abort = heap, abort

    @property
    def is_due(self) -> bool:
        due = self._heap.next_us
        return due is not None and due <= self._heap.now_us

    def run(self) -> None:
        """Run all due events."""
        while self.is_due:
            try:
                self._heap.step()
            except Exception as error:
                self._abort(error)


class VirtualClock(trio.abc.Clock):
    """A flow-time clock that advances from event to event whenever no task is runnable."""

    def __init__(
        self, cluster: FlowCluster, events: HeapEvents, shuffler: TaskShuffler, stall: Callable[[str], None]
    ) -> None:
        self._cluster, self._events, self._shuffler, self._stall = cluster, events, shuffler, stall
        self._idle = 0

    def start_clock(self) -> None: ...

    def current_time(self) -> float:
        return self._cluster.now_us / MICRO

    def deadline_to_sleep_time(self, deadline: float) -> float:
        runner, shuffler, heap = _run.GLOBAL_RUN_CONTEXT.runner, self._shuffler, self._cluster.heap
        shuffler.iterations = quiet = 0
        # Stop when a task is runnable, a suspended process resumes, or `run_sync_soon` was called.
        while not (runner.runq or shuffler.release() or runner.entry_queue.size()):
            if (services := ServiceRun.current) is not None and services.needs_poll:
                services.needs_poll = False
                return 0
            event, due = heap.next_us, self._due(runner.deadlines.next_deadline())
            if event is not None and event <= due:
                heap.now_us = max(heap.now_us, event)
                self._events.run()
                shuffler.poll()
                quiet += 1
                if quiet == MAX_QUIET:
                    self._stall("all members are down")
            elif due != math.inf:
                heap.now_us = int(due)
                return 0
            else:
                self._idle += 1
                if self._idle == MAX_IDLE:
                    self._stall("deadlock: all tasks are blocked")
                assert self._idle <= 2 * MAX_IDLE, "the run cannot be shut down"
                return 0
        return 0

    def _due(self, deadline: float) -> float:
        """Convert a Trio deadline to heap time."""
        if deadline == math.inf:
            return deadline
        return max(self._cluster.heap.now_us, int(deadline * MICRO) + 1 - self._cluster.skipped_us)


@define(eq=False, slots=False)
class TaskShuffler:
    """A replacement for Trio's scheduling RNG that also holds back the tasks of suspended processes."""

    _cluster: FlowCluster
    _events: HeapEvents
    _rng: SplitMix
    poll: Callable[[], None]
    _abort: Callable[[Exception], None]
    _held: list[Task] = Factory(list)
    iterations: int = 0  # since the loop was last idle

    def shuffle(self, batch: list[Task]) -> None:
        cluster = self._cluster
        cluster.events += 1
        cluster.heap.now_us += ITERATION_US
        if any(process.is_paused for process in cluster.processes.values()):
            suspended = [task for task in batch if _is_suspended(task)]
            self._held += suspended
            batch[:] = [task for task in batch if task not in suspended]
        self._rng.shuffle(batch)
        if self._events.is_due:
            if self._rng.chance(BETWEEN):
                self._events.run()
            postponed = self._rng.below(len(batch) + 1)
            _run.GLOBAL_RUN_CONTEXT.runner.runq.extend(batch[:postponed])  # Trio pops tasks from the end
            del batch[:postponed]
        self.iterations += 1
        if self.iterations == MAX_ITERATIONS:
            self._abort(_livelock_error(batch))
        self.poll()

    def release(self) -> bool:
        """Reschedule the tasks of resumed processes, and return whether there were any."""
        resumed = [task for task in self._held if not _is_suspended(task)]
        self._held = [task for task in self._held if task not in resumed]
        for task in resumed:
            task._runner.runq.append(task)
        return bool(resumed)


def _livelock_error(tasks: list[Task]) -> Exception:
    """Build the error for a livelock, blaming a real task if one is involved."""
    if path := max((task.context.get(in_step, "") for task in tasks), default=""):
        hint = "virtual time advances only when all tasks wait: sleep for a positive duration"
        return NotSimulated(path, "its function never waits", hint)
    return Stalled(f"livelock in these tasks: {', '.join(sorted({task.name for task in tasks}))}")


def _is_suspended(task: Task) -> bool:
    process = task.context.get(process_of)
    return process is not None and process.is_paused


def _except_in_other_loops(replacement: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls `replacement`, or `original` if its caller is the Trio loop of another thread."""
    current_thread = threading.get_ident
    owner = current_thread()

    def call(*args: Any, **kwargs: Any) -> Any:
        if current_thread() != owner and hasattr(_run.GLOBAL_RUN_CONTEXT, "runner"):
            return original(*args, **kwargs)
        return replacement(*args, **kwargs)

    return call


def deterministic_trio(
    cluster: FlowCluster, shuffler: TaskShuffler, threads: SimulatedThreads
) -> AbstractContextManager[None]:
    """Make `trio.run` deterministic in this thread within the block.

    Other threads may have loops of their own, such as the library's client threads. Those keep Trio's behavior.

    Raises `UsageError` if Trio's internals have changed.
    """
    if not all(hasattr(_run, name) for name in PRIVATE):
        raise UsageError(f"`--tier full` does not support Trio {trio.__version__}", hint="use `--tier core`")
    counter: Any = fields(Task)._counter.default
    first = counter.factory()  # task numbers in this run are relative to this one
    serials = itertools.count()

    def add(deadlines: Any, deadline: float, scope: trio.CancelScope) -> None:
        heappush(deadlines._heap, (deadline, next(serials), scope))
        deadlines._active += 1
        if in_step.get():  # flow time must not skip past a task's deadline
            cluster.after(max(0, int(deadline * MICRO) + 1 - cluster.now_us), lambda: None)

    async def run_sync(*args: Any, **kwargs: Any) -> Any:
        # A library that was imported during this run, such as AnyIO, keeps this function for later runs.
        if trio.to_thread.run_sync is not local_run_sync:
            return await trio.to_thread.run_sync(*args, **kwargs)
        if in_step.get():  # nor is the run idle while a task waits for a thread
            cluster.after(MAX_START_US, lambda: None)
        return await threads.run_sync(call_blocking, *args, **kwargs)

    local_run_sync = _except_in_other_loops(run_sync, trio.to_thread.run_sync)
    start_soon = _except_in_other_loops(threads.start_soon, trio.lowlevel.start_thread_soon)
    shuffle = _except_in_other_loops(shuffler.shuffle, _run._r.shuffle)
    return patched(
        [
            (_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True),
            (_run, "_r", SimpleNamespace(shuffle=shuffle, random=_run._r.random)),
            (_run.Deadlines, "add", _except_in_other_loops(add, _run.Deadlines.add)),
            (Task, "__hash__", _except_in_other_loops(lambda task: task._counter - first, Task.__hash__)),
            (heartbeat, "wall_ms", lambda: cluster.now_us // 1000),
            (trio.to_thread, "run_sync", local_run_sync),
            (trio.lowlevel, "start_thread_soon", start_soon),
            (trio.from_thread, "check_cancelled", lambda: None),
            (ResultLimits, "may_spill", False),  # as in the core tier: a simulated thread cannot wait for blobs
            (ResultLimits, "max_bytes", MAX_JSON_BYTES),
        ]
    )
