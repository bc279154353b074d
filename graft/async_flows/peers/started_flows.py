"""Compilation of a flow that an async flow starts, in the starter's process.

The plan is the one that the library would submit, with its params, validators, limits and hooks. Its functions are
named as those of a sub-flow are, because the new run gets its starter's code.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Hashable
from contextvars import Context
from pathlib import Path
from typing import Any, Final

from attrs import define, evolve

from graft.async_flows.services import StartedFlow
from graft.async_flows.specs import StartableFlow
from graft.async_flows.templates import (
    AppCode,
    Recorder,
    build_sub_flow,
    importable_target,
    placed_anywhere,
    refuse_sub_flow,
    version_of,
)
from graft.errors import UsageError
from graft.expressions.budget import Strictness
from graft.plan import Plan, encode
from graft.plan.apps import app_base
from graft.plan.deployment import KEEP_ALL
from graft.plan.flow_paths import without_flow_paths
from graft.plan.signature import Signature
from graft.programs.dag_builder import build_in_process, inspection, python_target
from graft.programs.flow_files import find_flow
from graft.programs.results import ResultType
from graft.programs.task_plans import compile_task
from graft.usercode.importer import TargetProblem
from graft.usercode.signatures import resolved_signature, signature
from graft.values import Decoder
from graft_dsl.compiler import Compiled, compile_documents, compile_file
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.builder import build_object
from graft_dsl.python.steps import FlowFile, FlowFunction

MAX_CACHED: Final = 256  # flows
MAX_COPIES: Final = 4  # of a flow that was sent by value, whose result types are cached


@define
class _CacheEntry:
    flow: StartedFlow | None = None


@functools.lru_cache(maxsize=MAX_CACHED)
def _cache_entry(*key: Hashable) -> _CacheEntry:
    """Return the cache's entry for a key. Each run has its own copy of a flow that was sent by value."""
    return _CacheEntry()


def compile_started_flow(
    flow: StartableFlow,
    base: Path,
    recorder: Recorder | None = None,
    app: AppCode | None = None,
    app_name: str = "",
    *,
    strictness: Strictness = Strictness.STRICT,
) -> StartedFlow:
    """Compile a flow object or a file for a starter whose directory is `base`. Raises UsageError.

    The other arguments are those of `graft.async_flows.templates.template_of`.
    """
    version = _file_version(base / flow) if isinstance(flow, str) else version_of(flow)
    entry = _cache_entry(version, base, recorder, app, app_name, strictness)
    if entry.flow is None:
        # In an empty context no flow is running, so calling a task declares a node.
        entry.flow = Context().run(_Compilation(base, recorder, app, app_name, strictness=strictness).compile, flow)
    return entry.flow


def _file_version(path: Path) -> Hashable:
    file = Path(path.parent, path.name.partition(":")[0])
    return path, file.exists() and file.stat().st_mtime_ns


class _Compilation:
    """The compilation of one flow."""

    def __init__(
        self, base: Path, recorder: Recorder | None, app: AppCode | None, app_name: str, *, strictness: Strictness
    ) -> None:
        self._strictness = strictness
        self._base = base
        self._recorder = recorder
        self._app = app
        self._app_name = app_name
        self._inspection = inspection(base)
        self._build_sub_flow = build_sub_flow if app is None else refuse_sub_flow
        # The undecorated functions that the flow refers to, by their targets.
        self._functions: dict[str, Callable[..., Any]] = {}

    def compile(self, flow: StartableFlow) -> StartedFlow:
        base = ""
        if not isinstance(flow, FlowFunction):
            compiled = self._compile_file(str(flow.path) if isinstance(flow, FlowFile) else flow)
            # The files may be a copy, whose location must not get into the history.
            plan = without_flow_paths(_relative_to(self._base, compiled))
        elif flow.app is not None and self._recorder is None:
            compiled = self._compile_object(flow, flow.app.directory, flow.app._target_of, flow.app.name)
            plan = compiled.plan
            base = app_base(flow.app.name, flow.app.release)
        else:
            app_name = self._app_name if flow.app is None else flow.app.name
            compiled = self._compile_object(flow, self._base, self._target_of, app_name)
            plan = compiled.plan
        if self._app is not None:
            self._app.check_plan(plan)
        if self._recorder is not None:
            # The simulated members were set up before these needs were known.
            plan = evolve(plan, blocks=tuple(map(placed_anywhere, plan.blocks)))
            self._recorder.compiled(plan, compiled.simulation, None)
        retention = None
        if compiled.retention != KEEP_ALL:
            retention = compiled.retention.keep, compiled.retention.age_ms
        return StartedFlow(plan, encode(plan).decode(), base, retention, _result_restorer(compiled))

    def _compile_object(
        self, flow: FlowFunction, base: Path, target_of: Callable[[Any], str], app_name: str
    ) -> Compiled:
        if isinstance(flow, TaskFlow):
            return compile_task(
                flow, base, target_of, is_simulated=self._recorder is not None, strictness=self._strictness
            )

        @functools.cache
        def note_target(task: Callable[..., Any]) -> str:
            target = target_of(task)
            self._functions[target] = getattr(task, "__graft_function__", task)
            return target

        documents = build_object(flow, base, evolve(self._inspection, target_of=note_target))
        return compile_documents(
            documents,
            base,
            python=self._signature_of,
            flows=self._build_sub_flow,
            allow_outside=True,
            pauses_gc=False,
            app=app_name,
            strictness=self._strictness,
        )

    def _compile_file(self, name: str) -> Compiled:
        options: dict[str, Any] = {"python": self._signature_of, "flows": self._build_sub_flow, "allow_outside": True}
        target = python_target(name, str(self._base))
        if target is None:
            return compile_file(find_flow(str(self._base / name)), is_strict=self._strictness, **options)
        hint = "import the flow, and pass it instead of its file"
        if self._app is not None:
            raise UsageError(f"in an app, a flow cannot start the Python file {name}", hint=hint)
        try:
            documents = build_in_process(target, float("inf"))
        except TargetProblem as problem:
            raise UsageError(f"{name}: {problem.message}", hint=problem.hint or None) from None
        compiled = compile_documents(documents, target.base, pauses_gc=False, strictness=self._strictness, **options)
        if compiled.app:
            raise UsageError(f"the flow {name} belongs to the app {compiled.app}", hint=hint)
        return compiled

    def _target_of(self, task: Callable[..., Any]) -> str:
        if self._app is not None:
            return self._app.target_of(task)
        if self._recorder is not None:
            return self._recorder.target_of(task)
        return importable_target(getattr(task, "__graft_function__", task), self._base)

    def _signature_of(self, target: str, base: str) -> Signature:
        if target in self._functions:
            return self._inspection.signature_of(self._functions[target])
        if self._app is not None:
            return resolved_signature(self._app.resolve, target)
        return signature(target, base)


def _result_restorer(compiled: Compiled) -> Callable[[FlowFunction | None, Any, Decoder], Any]:
    result_type = functools.lru_cache(MAX_COPIES)(functools.partial(ResultType.of, compiled))

    def restore(function: FlowFunction | None, outputs: Any, decoder: Decoder) -> Any:
        # The function is traced, and its calls must not become steps of the running flow.
        return decoder.stabilize(Context().run(result_type, function).restore(outputs, decoder))

    return restore


def _relative_to(base: Path, compiled: Compiled) -> Plan:
    """Return the plan of a file for a run whose directory is `base`, and not that of the file."""
    blocks = []
    for block in compiled.plan.blocks:
        directory = os.path.relpath(compiled.base.resolve() / block.directory, base.resolve())
        blocks.append(evolve(block, directory="" if directory == os.curdir else directory))
    return evolve(compiled.plan, blocks=tuple(blocks))
