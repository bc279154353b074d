"""Compiling a flow with parameters and mocks supplied from Python in place of its `[sim]` table."""

from __future__ import annotations

import linecache
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from attrs import evolve, frozen

from graft.plan.python_types import is_model
from graft.plan.sim_settings import Expectation, Simulation
from graft.plan.tags import describe, map_children, view
from graft.plan.validators import without_validators
from graft.sim.apps import load_django_project
from graft.sim.flow.cases import CaseResult, run_case
from graft.use_cases.flows.flow_objects import base_of, compile_in_process
from graft.use_cases.flows.loading import compile_flow
from graft.use_cases.flows.validated_params import run_validators
from graft.use_cases.simulation.app_settings import AppSettings
from graft.use_cases.simulation.other_flows import with_other_flows
from graft.values import encode
from graft.values.registry import LIBRARIES, registered
from graft_dsl.diagnostics import At, Part, SourceLocation
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.references import fields_of, simplified
from graft_dsl.python.steps import FlowFunction
from graft_dsl.reader.sim_override import INHERITED, SIM, SimOverride

if TYPE_CHECKING:
    from graft_dsl import Compiled

NamedFlow = str | Path | FlowFunction
"""A FLOW argument or a `@flow` function."""


@frozen
class CallingLine:
    """The caller's source line, where errors in the supplied values are reported."""

    name: str
    line: int

    def locate(self, at: At, part: Part, span: tuple[int, int] | None) -> SourceLocation:
        text = linecache.getline(self.name, self.line).rstrip()
        start = len(text) - len(text.lstrip())
        return SourceLocation(self.name, self.line, start + 1, max(len(text), start + 1) + 1, text)


def compile_mocked(
    flow: NamedFlow,
    params: Mapping[str, Any],
    mock: Mapping[str, Any],
    caller: CallingLine,
    target_of: Callable[[Any], str] | None = None,
) -> Compiled:
    """Compile a flow with the given parameters and mocks. Raises the same errors as `compile_flow`.

    With `target_of`, which names its functions, a flow object is compiled in this process.
    """

    def load(table: Mapping[str, Any]) -> Compiled:
        splice = SimOverride(table, caller, {(SIM,): ()}, may_start_runs=isinstance(flow, TaskFlow))
        if target_of is None or not isinstance(flow, FlowFunction):
            load_django_project()
            return compile_flow(str(flow), splice=splice, allow_outside=True)
        return compile_in_process(flow, base_of(flow), target_of, splice)

    supplied = to_flow_value({"params": params, "mock": mock})
    compiled = load(supplied)
    if not compiled.app:
        return compiled
    settings = AppSettings.of_flow(flow).additions(compiled.plan.name, "").table
    inherited = {key: settings[key] for key in INHERITED if key in settings}
    return load(inherited | supplied) if inherited else compiled


def run_mocked(compiled: Compiled, expected: Expectation) -> CaseResult:
    """Run a flow once with mocked steps, on its validated params."""
    return run_case(without_validators(compiled.plan), with_other_flows(validated(compiled)), expected)


def validated(compiled: Compiled) -> Simulation:
    """Return the flow's settings with validated params. Invalid ones are kept: a test may omit fields."""
    simulation = compiled.simulation
    return evolve(simulation, params={**simulation.params, **run_validators(compiled, simulation.params)[0]})


def _is_library_value(value: Any) -> bool:
    return type(value) in registered or type(value).__module__.partition(".")[0] in LIBRARIES


def _mocked_view(stored: Any, _: None = None) -> Any:
    """Return what expressions can see of a typed value. Of a frame or an array, that is only its length."""
    opened = view(stored, lambda body: f"${{ range({body['length']}) }}" if "length" in body else describe(body))
    return map_children(_mocked_view, opened)


def to_flow_value(value: Any) -> Any:
    """Convert enums, paths, records and exception classes to their flow-file representation."""
    if isinstance(value, type) and issubclass(value, BaseException):
        return f"python.{value.__name__}"
    if is_model(type(value)) or _is_library_value(value):
        return _mocked_view(encode(value))
    if (fields := fields_of(value)) is not None:
        return {str(simplified(key)): to_flow_value(item) for key, item in fields}
    value = simplified(value)  # a set becomes a list
    return list(map(to_flow_value, value)) if isinstance(value, (list, tuple)) else value
