"""Threads for synchronous tasks, so that they can pause in virtual time.

Only one thread runs at any moment: the simulator waits while a task runs, and a task waits while it is paused. The
order of events is therefore the same in every replay.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from typing import Any, Final

import outcome
import trio

from graft.sim.flow.interfaces import TooSlow
from graft.sim.full.asyncio_loop import MAX_BLOCK_SECONDS, first_of, virtual_loop
from graft.sim.full.calls import TaskCall
from graft.sim.full.effects import holds_lock
from graft.sim.full.sandbox import unconfined
from graft.sim.services.runs import ServiceRun
from graft.sim.services.senders import ThreadSender, start_tracing
from graft.worker.python.loop_calls import Call

MAX_PAUSES: Final = 100  # of one call; each costs as much as a step
CHECK_SECONDS: Final = 1.0  # in real time, between checks of whether a thread is blocked
IDLE_CPU_SECONDS: Final = 0.01
MAX_BLOCKED_CHECKS: Final = 60


class TaskThread:
    """The thread of one call. `paused` is shared by all threads of a run.

    The proxy pauses it too, from the thread of the link on which the task awaits a response. If the call blocks for
    `patience_seconds` of real time, a paused one continues.
    """

    def __init__(self, call: TaskCall, paused: list[TaskThread], patience_seconds: float = 0.0) -> None:
        self._patience_seconds = patience_seconds
        self._call, self._paused = call, paused
        self._turn, self._yielded = threading.Semaphore(0), threading.Semaphore(0)
        self._ident: int | None = None
        self._services = ServiceRun.current
        self._sender: ThreadSender | None = None
        self.is_cancelled = False
        self._pauses_left, self._pause_seconds = MAX_PAUSES, 0.0
        self._result: outcome.Outcome[Any] | None = None
        self._awaited: Future[None] | None = None  # the work on the asyncio loop for which the thread waits
        call.pause, call.abandon = self._pause, self._abandon

    async def run(self, function: Callable[[], Any]) -> Any:
        """Return the result of `function()`. If this is cancelled, the function runs to its end, as in a worker."""
        context = copy_context()
        with unconfined():
            thread = threading.Thread(target=context.run, args=[self._main, function], daemon=True)
            thread.start()
        self._ident = thread.ident
        if self._services is not None:
            self._sender = ThreadSender(self._services, self._call, self._ident, self)
        try:
            while not self._resume():
                if self._awaited is None:
                    await trio.sleep(self._pause_seconds)
                else:
                    await virtual_loop().wait_from_trio(self._awaited)
        except trio.Cancelled:
            self.is_cancelled = True
            self.hurry()
            while self._awaited is not None:
                with trio.move_on_after(MAX_BLOCK_SECONDS, shield=True) as scope:
                    await virtual_loop().wait_from_trio(self._awaited)
                if scope.cancelled_caught:
                    break
                self.hurry()
            raise
        assert self._result is not None
        return self._result.unwrap()

    def _main(self, function: Callable[[], Any]) -> None:
        self._turn.acquire()
        if self._services is not None:
            start_tracing(self._call)
        self._result = outcome.capture(function)
        self._yielded.release()

    def block(self, call: Call, unless: Future[Any] | None) -> None:
        """Block the task's thread until a call on the asyncio loop has finished, or `unless` has."""
        self._awaited = first_of(call, unless)
        self._yielded.release()
        self._turn.acquire()
        self._awaited = None

    def _pause(self, seconds: float) -> bool:
        # The requests of a command arrive in the threads of its proxy, but only until it has ended.
        is_running_command = self._call.is_command and self._result is None
        if (threading.get_ident() != self._ident and not is_running_command) or not self.take_pause():
            return False
        self.yield_turn(seconds)
        return True

    def take_pause(self) -> bool:
        """Count a pause, and return whether it is allowed."""
        if not self._pauses_left or holds_lock(self._call):
            return False
        self._pauses_left -= 1
        return True

    def yield_turn(self, seconds: float) -> None:
        """Block the calling thread while the simulation runs for a virtual duration."""
        self._pause_seconds = seconds
        self._paused.append(self)
        self._yielded.release()
        self._turn.acquire()
        self._paused.remove(self)

    def give_up_turn(self) -> None:
        """Let the simulation continue as if the function had returned. It must never run again."""
        self._result = outcome.Value(None)
        self._yielded.release()

    def _abandon(self) -> None:
        if threading.get_ident() == self._ident:
            self.give_up_turn()
            threading.Event().wait()

    def hurry(self) -> None:
        """Run the function to its end, unless it has to wait for a lock in a service."""
        self._pauses_left = 0
        self._resume()

    def _resume(self) -> bool:
        """Run the thread until it pauses, and return whether it has finished. Raises `TooSlow`."""
        if self._result is not None:
            return True
        if self._awaited is not None and not self._awaited.done():
            return False
        if self._services is None or self._sender is None:
            self._take_turn()
        else:
            self._sender.finished.clear()
            with self._services.sending(self._sender):
                self._take_turn()
        return self._result is not None

    def _take_turn(self) -> None:
        self._turn.release()
        checks, cpu_seconds = 0, time.process_time()
        while not self._yielded.acquire(timeout=CHECK_SECONDS):
            is_blocked = -cpu_seconds + (cpu_seconds := time.process_time()) < IDLE_CPU_SECONDS
            is_blocked = is_blocked and not (self._services is not None and self._services.is_busy)
            checks = checks + 1 if is_blocked else 0
            is_stuck = is_blocked and checks * CHECK_SECONDS >= self._patience_seconds
            if is_stuck and self._paused and (self._call.is_command or not self._call.has_started_program):
                self._paused[0].hurry()  # it may hold a `threading.Lock`
            elif checks == MAX_BLOCKED_CHECKS:
                self._call.is_killed, self._pauses_left = True, 0
                reason = f"it blocks for more than {MAX_BLOCKED_CHECKS * CHECK_SECONDS:g} s of real time"
                raise TooSlow(self._call.assignment.path, reason, "wait with `time.sleep`, which takes no time")
