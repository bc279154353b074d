"""Turning the `flow` argument of the library's functions into a program and its result type."""

from __future__ import annotations

import copy
import os
import subprocess
import threading
import time
from collections.abc import Hashable
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve, frozen

from graft.errors import GraftError, UsageError
from graft.plan.apps import app_base
from graft.plan.calls import is_async
from graft.platform.launcher import python_command
from graft.programs.records import Program
from graft.programs.results import ResultType
from graft.sdk.messages import pop_message
from graft.sdk.processes import caller_state, child_arguments, notify
from graft_dsl.python.app_tasks import AppTask
from graft_dsl.python.steps import FlowFile, FlowFunction

if TYPE_CHECKING:
    from graft.use_cases.connections.location import LocationArguments
    from graft.use_cases.flows.app_flows import AppFlow
    from graft_dsl import Compiled

Flow = FlowFunction | AppTask[..., Any] | FlowFile | str | os.PathLike[str]
MAX_CACHED: Final = 64
MAX_CACHED_OBJECTS: Final = 512  # enough for all flows of an app


@frozen
class LoadedFlow:
    program: Program
    result_type: ResultType
    warnings: str
    location_arguments: LocationArguments | None = None  # those of its app, if it was named as a file or a module

    @classmethod
    def of(cls, compiled: Compiled, function: FlowFunction | None = None) -> LoadedFlow:
        from graft_dsl import render

        path = compiled.path if function is None else Path(function.function.__code__.co_filename)
        path = path.absolute() if path and path.is_file() else None
        base = compiled.base.absolute()
        schedules = tuple(schedule.name for schedule in compiled.schedules)
        if function is not None and function.app is not None:
            base = Path(app_base(function.app.name, function.app.release))
            schedules = ()  # Its workers register them.
        is_object = function is not None
        program = Program(compiled.plan, base, path, compiled.retention, is_object, schedules=schedules)
        return cls(program, ResultType.of(compiled, function), render(compiled.warnings) if compiled.warnings else "")

    def for_app(self, flow: AppFlow) -> LoadedFlow:
        """Return this flow file as it is submitted to the workers of its app."""
        program = evolve(self.program, plan=flow.plan, base=flow.base, schedules=())
        return evolve(self, program=program, location_arguments=flow.location_arguments)


def already_loaded(flow: object) -> LoadedFlow | None:
    """Return a flow that needs no new trace: an app's task or async flow, whose plan depends only on its declaration.

    The function of a DAG runs when it is traced, and may read globals, so it is traced for every start.
    """
    if not isinstance(flow, FlowFunction) or flow.app is None:
        return None
    loaded = _flow_object(flow).cached
    if loaded is None or not (is_async(loaded.program.plan.root) or loaded.program.plan.root.is_task):
        return None
    return loaded if _has_current_release(flow, loaded) else None


def _has_current_release(flow: FlowFunction, loaded: LoadedFlow) -> bool:
    # Until an app is entered, a module that declares another flow changes its release.
    return flow.app is None or str(loaded.program.base) == app_base(flow.app.name, flow.app.release)


def load_flow(flow: object) -> LoadedFlow:
    """Compile a flow. Raises UsageError."""
    if isinstance(flow, FlowFunction):
        loaded = _flow_object(flow).load()
    elif isinstance(flow, (FlowFile, str, os.PathLike)):
        loaded = _flow_file(os.fspath(flow.path if isinstance(flow, FlowFile) else flow), caller_state()).load()
    else:
        hint = "pass a function that is decorated with `@flow`, without calling it, or the path of a flow file"
        raise UsageError(f"{getattr(flow, '__name__', type(flow).__name__)} is not a flow", hint=hint)
    if loaded.warnings:
        _warn_once(loaded.warnings)
    return loaded


def compile_app_flow(flow: FlowFunction) -> Compiled:
    """Compile a flow for its app to register, and report its warnings. Raises InvalidFlow."""
    from graft.use_cases.flows.flow_objects import compile_object

    load_flow(flow)
    return compile_object(flow)


_warn_once = lru_cache(MAX_CACHED)(notify)


class _CachedObject:
    """A flow object. `compile_object` traces it every time, and returns the same plan if nothing has changed."""

    def __init__(self, function: FlowFunction) -> None:
        self._function = function
        self.cached: LoadedFlow | None = None

    def load(self) -> LoadedFlow:
        from graft.use_cases.flows.flow_objects import compile_object

        compiled = compile_object(self._function)
        loaded = self.cached
        if (
            loaded is None
            or loaded.program.plan is not compiled.plan
            or not _has_current_release(self._function, loaded)
        ):
            loaded = self.cached = LoadedFlow.of(compiled, self._function)
        return loaded


_flow_object = lru_cache(MAX_CACHED_OBJECTS)(_CachedObject)


class _CachedFile:
    """A flow file that is compiled again whenever one of its inputs has changed."""

    def __init__(self, target: str) -> None:
        self._target = target
        self._cached: tuple[LoadedFlow, dict[str, int]] | None = None
        self._lock = threading.Lock()
        self._latest: tuple[int, LoadedFlow | GraftError] | None = None  # with the time when its compilation began

    def load(self) -> LoadedFlow:
        """Return the flow. Concurrent callers share a compilation that began after they called."""
        called_at = time.monotonic_ns()
        with self._lock:
            if self._latest is None or self._latest[0] <= called_at:
                started_at = time.monotonic_ns()
                try:
                    self._latest = started_at, self._load()
                except GraftError as error:
                    self._latest = started_at, error
            outcome = self._latest[1]
        if isinstance(outcome, GraftError):
            raise copy.copy(outcome)
        return outcome

    def _load(self) -> LoadedFlow:
        if (cached := self._cached) and all(_changed_at(file) == stamp for file, stamp in cached[1].items()):
            return cached[0]
        started_at = time.time_ns()
        command = python_command(*child_arguments("compiler"))
        done = subprocess.run(command, input=os.fsencode(self._target), capture_output=True)
        match pop_message(bytearray(done.stdout)):
            case (LoadedFlow() as loaded, inputs):
                stamps = {file: _changed_at(file) for file in inputs or ()}
                self._cached = (loaded, stamps) if stamps and max(stamps.values()) < started_at else None
                return loaded
            case (error, _):
                raise error
        raise GraftError(f"could not compile {self._target}", hint=done.stderr.decode(errors="replace").strip() or None)


@lru_cache(MAX_CACHED)
def _flow_file(target: str, state: Hashable) -> _CachedFile:
    return _CachedFile(target)


os.register_at_fork(after_in_child=_flow_file.cache_clear)  # another thread may have held a lock


def _changed_at(file: str) -> int:
    try:
        return os.stat(file).st_ctime_ns
    except OSError:
        return 0
