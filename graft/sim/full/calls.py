"""One call of a real task: its effects, the fault that awaits it, and its death.

A crash is an exception that unwinds the task, so that the memory which a new process would not have is released. Its
`finally` blocks and `__exit__` methods do run, but every effect that they attempt raises again before it happens.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Final, NamedTuple, NoReturn
from weakref import WeakSet

from attrs import Factory, define

from graft.sim.faults import Fault
from graft.sim.flow.task_faults import AFTER, AROUND, CRASH, END, FILE, LASTING, Access, TaskPoint, task_fault
from graft.sim.full.user_frames import user_frames
from graft.worker.assignment import Assignment

MAX_REFUSALS: Final = 1000  # effects that a dead task attempts before its thread is abandoned
MAX_ACCESSES: Final = 1000  # that are recorded for one call

Wait = Callable[[float], bool]
"""A function that lets other tasks run for a number of seconds, and returns whether that was possible."""


class Killed(BaseException):
    """Raised in a task whose process has crashed."""


class Effect(NamedTuple):
    """An operation such as `commits to shop.db`, its source line, and the ways in which it can be disturbed."""

    text: str
    line: str
    modes: tuple[str, ...]
    position: str  # the part of a fault's name after the `@`

    def describe_crash(self, mode: str) -> str:
        return f"a crash{self.line}, {'before' if mode == CRASH else 'just after'} it {self.text}"


@define(eq=False)
class TaskCall:
    """A call of a task function, or an execution of a command.

    Attributes:
        path: The step path, qualified by its run.
        name: The step's name in `[sim]`.
        is_host_alive: Whether the member that runs it still does.
        fault: The fault to inject, if it is the step's first call.
        previous: The call that this one repeats.
        number: Its position among those repeats, from 1.
        definition: The source line of its function, for the effects that have no line of their own.
        started_at: The time on its clock at its start.
        error: The exception that it raised, or "". An interrupted call neither returns nor raises.
        disturbance: What the fault did, such as `a crash at etl.py:12, before it commits to shop.db`.
        served: Its position in the recordings, which started at `served_before`.
        accesses: Its uses of files, databases and services, if it has an `on_access`.
        on_access: Called before each of those takes place.
        pause: Suspends its thread, if it has one.
        on_strike: Called when its fault is injected.
        on_effect: Called before each effect, other than those that the proxy observes.
        draw_pause: Returns the seconds for which other tasks should run before its next effect or request.
        requests: The number of requests that it has sent to services.
        refusals: The number of effects that it has attempted since its crash.
        connections: The database connections that it has used.
        uses_database: Whether it has sent anything to SQLite, DuckDB or a service.
        locks: The descriptors that it has locked.
        is_locked: Whether a command held a lock at its latest access to a file.
        open_files: The files that it has open for writing.
        has_started_program: Whether it has started a program that cannot be crashed midway.
        changes: The crash points of a traced command, such as `("creating", "rows.csv")`.
        written: The files and directories that a command has left changed.
        logs: The files that a traced command has used as logs.
        kill_processes: Kills a running command, from any thread.
        is_in_wrapper: Whether an `around_step` manager is running, as opposed to the function inside it.
    """

    assignment: Assignment
    path: str
    name: str
    member: str
    is_host_alive: Callable[[], bool]
    fault: Fault | None = None
    previous: TaskCall | None = None
    number: int = 1
    definition: str = ""
    started_at: float = 0.0
    has_returned: bool = False
    is_killed: bool = False
    error: str = ""
    disturbance: str = ""
    effects: list[Effect] = Factory(list)
    served: Counter[str] = Factory(Counter)
    served_before: Counter[str] = Factory(Counter)
    accesses: list[Access] = Factory(list)
    on_access: Callable[[Wait], None] | None = None
    pause: Wait = lambda seconds: False
    abandon: Callable[[], None] = lambda: None
    on_strike: Callable[[], None] = lambda: None
    on_effect: Callable[[], None] = lambda: None
    connections: WeakSet[Any] = Factory(WeakSet)
    uses_database: bool = False
    locks: set[int] = Factory(set)
    is_locked: bool = False
    open_files: set[str] = Factory(set)
    has_started_program: bool = False
    changes: list[tuple[str, str]] = Factory(list)
    written: set[str] = Factory(set)
    logs: set[str] = Factory(set)
    kill_processes: Callable[[], None] = lambda: None
    draw_pause: Callable[[], float] = lambda: 0.0
    requests: int = 0
    refusals: int = 0
    is_in_wrapper: bool = False
    is_async: bool = False
    _effect_counts: Counter[str] = Factory(Counter)  # by the prefix of their positions
    _pending: str = ""  # the description of a crash at the next line
    _lock: threading.RLock = Factory(threading.RLock)

    @property
    def key(self) -> tuple[str, str]:
        # The path names the run, whose id may differ between the simulations that are compared.
        return self.path, self.assignment.idempotency_key.removeprefix(self.assignment.run_id)

    @property
    def is_command(self) -> bool:
        return self.assignment.node.kind != "python"

    @property
    def is_dead(self) -> bool:
        return self.is_killed or not self.is_host_alive()

    def repeat(self, previous: TaskCall) -> None:
        """Mark this call as a repeat. It gets the same recorded responses, unless they made the previous one fail."""
        self.previous, self.number, self.fault = previous, previous.number + 1, None
        self.served_before = previous.served if previous.error and not previous.disturbance else previous.served_before
        self.served = self.served_before.copy()

    def check_alive(self) -> None:
        """Raise `Killed` if the task has crashed."""
        if self._pending and not self.is_killed:
            self.crash(self._pending)
        if self.is_dead:
            self.refusals += 1
            if self.refusals > MAX_REFUSALS:  # a loop with a bare `except`
                self.abandon()
            raise Killed

    def before(self, text: str, *modes: str) -> str:
        """Announce an effect. Raise `Killed` instead of it, or return which of `modes` the caller must apply, or ""."""
        self.check_alive()
        self.on_effect()
        self.check_alive()
        frames = list(user_frames())
        effect, mode = self.record(text, frames, CRASH, *modes)
        if mode == CRASH:
            self.crash(effect.describe_crash(mode))
        if mode == AFTER:
            self._crash_at_next_line(frames, effect.describe_crash(mode))
        return mode if mode in modes else ""

    def access(self, access: Access, wait: Wait | None = None, frames: list[FrameType] | None = None) -> None:
        """Announce an access, before which the call may be paused. Another thread must pass its own `wait`."""
        if self.on_access is not None and len(self.accesses) < MAX_ACCESSES:
            line = _line_of(list(user_frames()) if frames is None else frames)
            can_pause = wait is not None or not self.is_async
            self.accesses.append(access._replace(text=f"{access.text}{line}", can_pause=can_pause))
            self.on_access(wait or self.pause)

    def record(self, text: str, frames: list[FrameType], *modes: str) -> tuple[Effect, str]:
        """Number an effect of the user's `frames`. Return it, and the mode of the fault that is due there, or ""."""
        prefix = AROUND if self.is_in_wrapper else ""
        mode, _, due_at = ("", "", "") if self.fault is None else self.fault.operation.partition("@")
        with self._lock:
            self._effect_counts[prefix] += 1
            position = f"{prefix}{self._effect_counts[prefix]}"
            effect = Effect(text, _line_of(frames) or self.definition, modes, position)
            self.effects.append(effect)
            return effect, mode if due_at.removesuffix(LASTING) == position else ""

    def strike(self, disturbance: str) -> None:
        self.disturbance = disturbance
        self.on_strike()

    def crash(self, disturbance: str) -> NoReturn:
        self.is_killed = True
        self.strike(disturbance)
        raise Killed

    def _crash_at_next_line(self, frames: list[FrameType], disturbance: str) -> None:
        def trace(frame: FrameType, event: str, argument: object) -> Any:
            if event == "line" and self._pending and not self.is_killed:
                self.crash(disturbance)
            return trace

        self._pending = disturbance
        for frame in frames:
            frame.f_trace = trace
        sys.settrace(lambda *_: None)  # which the caller of the task restores

    def finish(self) -> None:
        """Note that the code has returned. Raises `Killed` if it has crashed, or does so now."""
        self.check_alive()
        if self.fault is not None and self.fault.operation == END:
            self.crash(self.describe_loss("a crash"))

    def describe_loss(self, event: str) -> str:
        """Describe an event that has made the result of this call useless."""
        last = "".join(f"{effect.line}, after it {effect.text} but" for effect in self.effects[-1:])
        last = last or "".join(f" after {verb} {name} but" for verb, name in self.changes[-1:])
        return f"{event}{last or self.definition} before its result is recorded"

    def points(self, *, has_unseen_effects: bool) -> Iterator[TaskPoint]:
        """Yield the ways to disturb a call like this one. Only a `check` can tell what a crashed `once` step did."""
        node = self.assignment.node
        may_crash = node.effect != "once" or node.check is not None
        for effect in self.effects:
            site = f"{self.name}{effect.line} {effect.text.partition(' ')[0]}"
            for mode in dict.fromkeys((*effect.modes, *[AFTER] * has_unseen_effects)):
                fault = task_fault(self.path, f"{mode}@{effect.position}")
                if may_crash or fault.kind != task_fault(self.path, END).kind:
                    yield TaskPoint(fault, site)
        for position, (verb, name) in enumerate(self.changes if may_crash else (), 1):
            site = f"{self.name} {verb} {re.sub('[0-9]+', '', name)}"
            yield TaskPoint(task_fault(self.path, f"{CRASH}@{FILE}{position}"), site)
        if may_crash and self.has_returned:
            yield TaskPoint(task_fault(self.path, END), self.name)


def _line_of(frames: list[FrameType]) -> str:
    """Return ` at FILE:LINE` for the innermost frame, and the task's own line if that is in a helper."""
    lines = [
        f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}" for frame in (*frames[:1], *frames[1:][-1:])
    ]
    return "".join(map(str.format, (" at {}", " (called from {})"), lines, strict=False))
