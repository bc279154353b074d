"""The check of the options of `@task` for `graft check`. An async flow compiles them only when it calls the task.

Which tasks a flow calls is unknown until it runs. So this checks those in all imported modules of its project, and
reports one only if no flow there could call it. That is a mere warning if the call, or a flow that was not imported,
could make it valid.
"""

from __future__ import annotations

import linecache
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from attrs import evolve

from graft.apps.refusals import check_plan
from graft.async_flows.calls import option_refusals
from graft.async_flows.templates import compile_call
from graft.errors import InvalidFlow, UsageError
from graft_dsl.diagnostics import Diagnostic
from graft_dsl.python.attached_options import DROPPED_PROTECTION, NOT_INHERITED, find_uninherited_options
from graft_dsl.python.locations import Positions
from graft_dsl.python.references import Misuse
from graft_dsl.python.steps import FlowFunction, Task

_UNSUPPORTED: Final = "GR604"

_OPTION_ERRORS: Final = frozenset(f"GR{number:03}" for number in (10, 12, 13, 14, 15, 17, 19, 20, 22, 27, 28, 30, 33))
"""The compiler's errors about the name or the value of an option, which is then invalid in every flow and call."""

_FLOW_ERRORS: Final = frozenset({"GR217", "GR504", "GR505", "GR508", _UNSUPPORTED})
"""The errors that depend on the calling flow: on its kind, its app, its templates or its pools."""

_CALL_ERRORS: Final = frozenset({"GR023", "GR032", "GR034"})
"""The errors that a further option of the call could fix."""


def check_imported_tasks(base: Path, module: str) -> list[Diagnostic]:
    """Return the errors and warnings about the tasks that this process has imported for a flow's module."""
    declared = list(dict.fromkeys(_declarations(base.absolute(), module.partition(".")[0])))
    flows = [flow for flow in declared if isinstance(flow, FlowFunction)]
    diagnostics = [problem for flow in flows if flow.is_async for problem in _attachment_problems(flow)]
    for task in declared:
        if not isinstance(task, Task) or not task.options():
            continue
        is_beside_flow = any(flow.function.__module__ == task.function.__module__ for flow in flows)
        for problem in _problems_in_all(flows, task, base):
            is_certain = problem.code in _OPTION_ERRORS or (problem.code in _FLOW_ERRORS and is_beside_flow)
            diagnostics.append(problem if is_certain else evolve(problem, severity="warning"))
    return diagnostics


def _declarations(base: Path, package: str) -> Iterator[object]:
    """Yield the tasks and flows among the variables of the modules in a directory or a package."""
    for name, module in list(sys.modules.items()):
        # `isinstance` and `vars` would evaluate a lazy proxy or module.
        if not issubclass(type(module), ModuleType):
            continue
        variables = dict(object.__getattribute__(module, "__dict__"))
        if name.partition(".")[0] == package or Path(str(variables.get("__file__"))).is_relative_to(base):
            yield from (value for value in variables.values() if issubclass(type(value), (Task, FlowFunction)))


def _problems_in_all(flows: list[FlowFunction], task: Task[..., Any], base: Path) -> list[Diagnostic]:
    """Return the problems of a task in the flow in which it has the fewest."""
    found = []
    for flow in flows:
        problems = _problems_in(flow, task, base)
        if not problems:
            return []
        found.append(problems)
    return min(found, key=len, default=[])


def _problems_in(flow: FlowFunction, task: Task[..., Any], base: Path) -> list[Diagnostic]:
    if flow.is_async and (refusals := list(option_refusals(task.options(), is_declared=True))):
        return [_unsupported(task, problem, hint) for problem, hint in refusals]
    try:
        compiled = compile_call(flow, task, base)
    except InvalidFlow as error:
        # The other errors concern the arguments and the neighbours of a call, which are unknown.
        codes = _OPTION_ERRORS | _FLOW_ERRORS | _CALL_ERRORS | {DROPPED_PROTECTION}
        diagnostics = [item for item in error.diagnostics if isinstance(item, Diagnostic)]
        return [item for item in diagnostics if item.severity == "error" and item.code in codes]
    except UsageError:
        # A function has no importable name, but may still be sent by value.
        return []
    except Misuse as error:
        return [_unsupported(task, str(error), error.suggestion)]
    if flow.app is not None:
        try:
            check_plan(compiled.plan)
        except UsageError as error:
            return [_unsupported(task, error.message, error.hint)]
    return [warning for warning in compiled.warnings if warning.code == NOT_INHERITED]


def _attachment_problems(flow: FlowFunction) -> Iterator[Diagnostic]:
    """Yield the problems of the undos and checks in the source of an async flow."""
    file = flow.function.__code__.co_filename
    for misuse, (line, _, column, _) in find_uninherited_options(flow):
        diagnostic = _diagnostic(misuse.code, str(misuse), misuse.suggestion, file, line, column)
        yield diagnostic if misuse.code == DROPPED_PROTECTION else evolve(diagnostic, severity="warning")


def _unsupported(task: Task[..., Any], problem: str, hint: str | None) -> Diagnostic:
    """Return an error that points to a task's decorator."""
    location = Positions().locate(next(iter(task._keys.values())).site)
    line, _, column, _ = location.position
    return _diagnostic(_UNSUPPORTED, problem, hint, location.file, line, column)


def _diagnostic(code: str, problem: str, hint: str | None, file: str, line: int, column: int) -> Diagnostic:
    source = linecache.getline(file, line).rstrip()
    return Diagnostic(code, problem, file, line, column + 1, len(source) + 1, source, suggestion=hint)
