"""The surroundings of one run's real tasks: their sandbox, HTTP services and state, and a record of their calls."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.errors import UsageError
from graft.sim.flow.runs import display_path
from graft.sim.flow.steps import known_name
from graft.sim.flow.world import FlowWorld
from graft.sim.full.calls import TaskCall
from graft.sim.full.guards import not_simulated
from graft.sim.full.http.clients import client_replacements
from graft.sim.full.http.router import HttpRouter
from graft.sim.full.imports import import_callable
from graft.sim.full.protection import SWITCH, denied_by_kernel
from graft.sim.full.real_files import find_open_database, is_ignored
from graft.sim.full.sandbox import OperationBlocked, Sandbox, unconfined
from graft.sim.full.scratch import MAX_COPY_BYTES, MAX_ENTRIES, ScratchView, Stamp
from graft.sim.full.snapshots import Contents, Snapshot, snapshot_files, snapshot_value
from graft.sim.patches import patched
from graft.usercode.skip import Skip
from graft.worker.assignment import Assignment
from graft.worker.python.exceptions import unwrap_group

DENIED_HINT: Final = (
    "the kernel lets a real task write only to `tempfile` and to the copy of the working directory (by relative paths, "
    f"up to {MAX_COPY_BYTES >> 20} MiB and {MAX_ENTRIES:,} entries), and denies it the network\n"
    f"if native code must reach a test server, set {SWITCH}=0"
)
OPEN_HINT: Final = "open it inside the task, which then gets a copy; if no task writes to it, list it in [sim] ignore"


class RunEnvironment:
    """The environment of one run. Raises `UsageError` if something in `[sim]` cannot be loaded.

    Attributes:
        calls: The calls, in starting order.
        latest: The last call for each `TaskCall.key`.
        timeline: The key of each call when it starts, and again when it finishes.
        final: The state after the run, if it is needed for a comparison.
    """

    def __init__(self, world: FlowWorld, sandbox: Sandbox, real_files: dict[str, Stamp]) -> None:
        self.world, self.sandbox, self._real_files = world, sandbox, real_files
        self._simulation = world.scenario.simulation
        self._settings = self._simulation.environment
        self._setup, self._snapshot = self._import(self._settings.setup), self._import(self._settings.snapshot)
        self._router = HttpRouter(world, sandbox)
        self._patches = client_replacements() if self._settings.routes else []
        self._cleanup = ExitStack()
        self.calls: list[TaskCall] = []
        self.latest: dict[tuple[str, str], TaskCall] = {}
        self.timeline: list[tuple[str, str]] = []
        self.final: Snapshot = {}
        self._running = 0
        self._modules = 0  # how many were loaded when the effects of imports were last examined

    def _import(self, target: str) -> Callable[[], Any] | None:
        function = import_callable(target, Path(self._simulation.base)) if target else None
        if iscoroutinefunction(function) or isasyncgenfunction(function):
            raise UsageError(f"`{target}` in [sim] is `async`", hint="define it with a plain `def`")
        return function

    @contextmanager
    def enter(self, assignment: Assignment, member: str, imported: ScratchView | None) -> Iterator[TaskCall]:
        """Confine the block and route its requests. The first call of a run also sets the environment up."""
        path, is_first = display_path(assignment.run_id, assignment.path), self.sandbox.view is None
        call = TaskCall(assignment, path, known_name(path, self._simulation.results), member)
        with self.sandbox.confine(assignment.path, assignment.base, partial(self._router.send, call)) as view:
            if self._modules != len(sys.modules):
                self._modules = len(sys.modules)
                with unconfined():
                    if imported is not None:
                        view.inherit(imported)
                    if database := find_open_database(self._real_files):
                        self.sandbox.block(assignment.path, f"could change the open file {database}", OPEN_HINT)
            if is_first:
                self._set_up()
            yield call

    def _set_up(self) -> None:
        self.sandbox.enter_context(patched(self._patches))
        self.sandbox.callback(self._tear_down)
        with self._user_code(self._settings.setup):
            if isgeneratorfunction(self._setup):
                self._cleanup.enter_context(contextmanager(self._setup)())
            elif self._setup is not None and hasattr(result := self._setup(), "__enter__"):
                self._cleanup.enter_context(result)

    def _tear_down(self) -> None:
        self._router.close()
        with self._user_code(self._settings.setup):
            self._cleanup.close()

    @contextmanager
    def _user_code(self, name: str) -> Iterator[None]:
        """Confine the block. An error aborts the simulation, rather than counting as a failure of the task."""
        try:
            with self.sandbox.confine(name, None):
                yield
        except Exception as error:
            problem = UsageError(f"`{name}` failed: {type(error).__name__}: {error}")
            self.sandbox.violation = self.sandbox.violation or problem
            raise OperationBlocked(problem.message) from error

    @contextmanager
    def record(self, call: TaskCall) -> Iterator[None]:
        """Record the function call in the block, with the state around it if it is a repeat."""
        if (previous := self.latest.get(call.key)) is not None:
            call.repeat(previous)
            call.before, call.is_consecutive = self.capture(), self.timeline[-2:] == [call.key] * 2
        self.calls.append(call)
        self.latest[call.key] = call
        self.timeline.append(call.key)
        self._running += 1
        activity = self._count_activity()
        try:
            yield
            call.has_returned = True
        except Exception as error:
            if not isinstance(raised := unwrap_group(error), Skip):
                call.error = f"{type(raised).__name__}: {raised}"
                self._report_denial(call, raised)
            raise
        finally:
            self._running -= 1
            call.is_isolated = not self._running and activity == self._count_activity()
            self.timeline.append(call.key)
            if previous is not None:
                call.after = self.capture()

    def _report_denial(self, call: TaskCall, error: BaseException) -> None:
        """Abort if the kernel stopped native code, which is no failure of the task. Not all libraries keep `errno`."""
        reason = f"{'' if isinstance(error, OSError) else ': '}{os.strerror(errno.EACCES)}"
        if denied_by_kernel() and reason in str(error) and self.sandbox.view is not None:
            problem = not_simulated(call.assignment.path, self.sandbox.view.hide_location(call.error), DENIED_HINT)
            self.sandbox.violation = self.sandbox.violation or problem

    def _count_activity(self) -> int:
        steps = self.world.steps
        return len(self.timeline) + sum(bool(steps.world.model_of(effect.name)) for effect in steps.effects.all)

    def capture(self) -> Snapshot:
        """Return the current state, without the parts that `ignore` names."""
        if self.sandbox.view is None or self.sandbox.violation:
            return {}
        with self._user_code("snapshot"), unconfined():
            snapshot = snapshot_files(self.sandbox.view, self._is_ignored)
            snapshot |= snapshot_value("world", self.world.steps.world.facts(), depth=2)
        for url, writes in self._router.writes.items():
            snapshot[url] = Contents.of("request", map(repr, writes.values()))
        if self._snapshot is not None:
            with self._user_code(self._settings.snapshot):
                if (value := self._snapshot()) is None:
                    raise TypeError("it returned None instead of the state")
                plain = msgspec.to_builtins(value, str_keys=True, order="deterministic")
            snapshot |= snapshot_value("snapshot", plain, depth=1)
        view = self.sandbox.view
        return {name: contents.relocate(view) for name, contents in snapshot.items() if not self._is_ignored(name)}

    def _is_ignored(self, name: str) -> bool:
        return is_ignored(name, self._settings.ignore)
