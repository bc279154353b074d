"""The task behind a request: its source line, its crash, and its pauses.

The proxy sees only bytes. But the simulator runs one piece of a task at a time, and waits for the proxy to settle after
each, so whatever arrives in between was sent by that piece. These classes are used in the threads of links.

Another thread cannot raise an exception in a task, and `except Exception` would swallow the error that the driver
raises. So a trace function on the user's frames replaces that error with `Killed`. Tracing is slow, so it is enabled
only for a call that has a fault or has crashed.
"""

from __future__ import annotations

import gc
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from types import FrameType
from typing import Any, Final, Protocol

from graft.sim.flow.task_faults import AFTER, COMMIT, CRASH, READ, WRITE, Access
from graft.sim.full.calls import MAX_REFUSALS, Killed, TaskCall
from graft.sim.full.user_frames import frames_of_task, is_user_frame
from graft.sim.services.links import Activity, Link, Verdict

MAX_REQUESTS: Final = 100_000  # of one call, after which it counts as endless
MAX_ERRORS: Final = (
    2 * MAX_REFUSALS
)  # for a dead task that is not traced, and so cannot be abandoned outside its driver
MAX_STEP_SECONDS: Final = 5.0  # in real time, for a coroutine to suspend after it has sent a request
_VERBS: Final = {READ: "reads", WRITE: "writes to", COMMIT: "commits to"}
_WRAPPERS: Final = ("coroutine_wrapper", "async_generator_asend", "async_generator_athrow")


class Scheduler(Protocol):
    """The run that a sender belongs to. See `runs.ServiceRun`."""

    is_over: bool

    def defer(self, callback: Callable[[], None]) -> None: ...

    def park(self, link: Link, seconds: float) -> None: ...

    def hurry(self, link: Link) -> bool: ...

    def reject(self, call: TaskCall, reason: str, hint: str) -> None: ...


class BlockingSender:
    """Code that blocks the simulator's own thread while it waits for a response, so that it cannot pause."""

    def __init__(self, scheduler: Scheduler, call: TaskCall, thread_id: int | None = None) -> None:
        self.call = call
        self.finished = threading.Event()
        self._scheduler = scheduler
        self._thread_id = thread_id or threading.get_ident()

    @property
    def is_dead(self) -> bool:
        return self.call.is_dead or self._scheduler.is_over

    def receive(self, link: Link) -> None:
        self.call.uses_database = True
        self.call.requests += 1
        if self.call.requests > MAX_REQUESTS:
            self.give_up(f"it sends more than {MAX_REQUESTS:,} requests", "give it less input, or sleep between polls")

    def announce(self, text: str) -> Verdict:
        if self.is_dead:
            return Verdict.CRASH_BEFORE
        frames = self._user_frames()
        effect, mode = self.call.record(text, frames, CRASH, AFTER)
        if mode not in (CRASH, AFTER):
            return Verdict.PROCEED
        self.call.is_killed = True
        self.call.kill_processes()
        self._scheduler.defer(partial(self.call.strike, effect.describe_crash(mode)))
        _raise_killed(self.call, frames, events=("exception", "line"))
        return Verdict.CRASH_BEFORE if mode == CRASH else Verdict.CRASH_AFTER

    def refuse(self) -> bool:
        # The task may be unwinding already. Raising at its next line could skip an `__exit__`, and so leak a lock.
        frames = [frame for frame in self._user_frames() if frame.f_trace is None]
        _raise_killed(self.call, frames, events=("exception",))
        self.call.refusals += 1
        if self.call.refusals > MAX_ERRORS:
            self._abandon()
        return self.call.refusals <= MAX_ERRORS

    def pause(self, link: Link, kind: str) -> None:
        if self.call.on_access is not None and not self.is_dead:
            access = Access(link.variable, kind, f"{_VERBS[kind]} {link.variable}")
            self.call.access(access, partial(self._pause, link), self._user_frames())
        if not self.is_dead and (seconds := self.call.draw_pause()):
            self._pause(link, seconds)

    def wait(self, link: Link, seconds: float) -> bool:
        return not self.finished.is_set() and self._scheduler.hurry(link)

    def give_up(self, reason: str, hint: str) -> None:
        self._scheduler.reject(self.call, reason, hint)

    def _pause(self, link: Link, seconds: float) -> bool:
        return False

    def _abandon(self) -> None:
        """Stop a dead task that keeps sending requests, by ending its connection."""
        raise EOFError

    def _stack(self) -> Iterator[FrameType]:
        return frames_of_task(sys._current_frames().get(self._thread_id))

    def _user_frames(self) -> list[FrameType]:
        """Return the frames of the user's code, from the innermost."""
        return [] if self.finished.is_set() else list(filter(is_user_frame, self._stack()))


class Pausable(Protocol):
    """The thread of a synchronous task. See `graft.sim.full.task_threads.TaskThread`."""

    is_cancelled: bool

    def take_pause(self) -> bool: ...

    def yield_turn(self, seconds: float) -> None: ...

    def give_up_turn(self) -> None: ...

    def hurry(self) -> None: ...


class ThreadSender(BlockingSender):
    """A synchronous task. While it waits for a response, the link can pass its turn to the simulator."""

    def __init__(self, scheduler: Scheduler, call: TaskCall, thread_id: int | None, thread: Pausable) -> None:
        super().__init__(scheduler, call, thread_id)
        self._thread = thread

    def wait(self, link: Link, seconds: float) -> bool:
        if self._thread.is_cancelled or self.finished.is_set():
            return False
        link.become(Activity.PARKED)
        self._thread.yield_turn(seconds)
        link.become(Activity.BUSY)
        return True

    def give_up(self, reason: str, hint: str) -> None:
        if not self._thread.is_cancelled:  # otherwise its result is ignored
            super().give_up(reason, hint)

    def _pause(self, link: Link, seconds: float) -> bool:
        # The driver holds a lock on the connection, for which another task would wait in real time.
        return not link.is_shared and self._thread.take_pause() and self.wait(link, seconds)

    def _abandon(self) -> None:
        self._thread.give_up_turn()


class CoroutineSender(BlockingSender):
    """One step of a Trio or asyncio task. `coroutines` are that task's, and then those that await its result."""

    def __init__(self, scheduler: Scheduler, call: TaskCall, *coroutines: Any) -> None:
        super().__init__(scheduler, call)
        self._coroutines = coroutines

    def receive(self, link: Link) -> None:
        """Wait until the coroutine has suspended, so that its frames stand still and virtual time can pass."""
        super().receive(link)
        if not self.finished.is_set() and not self._is_in_blocking_call():
            self.finished.wait(MAX_STEP_SECONDS)

    def wait(self, link: Link, seconds: float) -> bool:
        if not self.finished.is_set():
            return super().wait(link, seconds)
        self._scheduler.park(link, seconds)
        return True

    def _pause(self, link: Link, seconds: float) -> bool:
        return self.finished.is_set() and self.wait(link, seconds)

    def _is_in_blocking_call(self) -> bool:
        """Return whether the user's code has called a plain function, which means a synchronous driver."""
        is_awaiting = False
        for frame in self._stack():
            if is_user_frame(frame):
                return not is_awaiting
            is_awaiting = bool(frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))
        return False

    def _user_frames(self) -> list[FrameType]:
        if not self.finished.is_set():
            return super()._user_frames()
        chains = (list(filter(is_user_frame, _awaiting_frames(coroutine))) for coroutine in self._coroutines)
        return next(filter(None, chains), [])[::-1]


def _awaiting_frames(awaitable: Any) -> Iterator[FrameType]:
    """Yield the frames of a suspended coroutine and of those that it awaits, from the outermost."""
    while awaitable is not None:
        if type(awaitable).__name__ in _WRAPPERS:  # these have no attribute for what they wrap
            awaitable = next(iter(gc.get_referents(awaitable)), None)
            continue
        for frame_name, next_name in (("cr_frame", "cr_await"), ("ag_frame", "ag_await"), ("gi_frame", "gi_yieldfrom")):
            if (frame := getattr(awaitable, frame_name, None)) is not None:
                yield frame
                awaitable = getattr(awaitable, next_name)
                break
        else:
            return


def _raise_killed(call: TaskCall, frames: list[FrameType], events: tuple[str, ...]) -> None:
    """Raise `Killed` at the first of these trace events in one of the frames."""

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        # An `await` ends with a StopIteration.
        if event not in events or (event == "exception" and issubclass(argument[0], StopIteration)):
            return trace
        for armed in frames:
            armed.f_trace = None
        if event == "exception" and argument[0] is Killed:
            return None
        sys.setprofile(resume_tracing)  # Python disables a trace function that raises
        call.check_alive()  # which abandons a thread that keeps catching the exception
        raise Killed

    def resume_tracing(*_: object) -> None:
        sys.setprofile(None)
        start_tracing(call)

    for frame in frames:
        frame.f_trace = trace


def start_tracing(call: TaskCall) -> None:
    """Enable the trace functions of frames in this thread, if the call may need them."""
    if (call.fault is not None or call.is_dead) and sys.gettrace() is None:
        sys.settrace(lambda *_: None)
