"""The check that a worker's task or flow is the one that was enqueued, and not a namesake in another module.

A worker finds a task by its name alone, so that it can move. One process cannot declare two tasks of one name, but a
caller and a worker may each import a different one. So a start records the module of its task. If the worker has the
task from another module, it imports the recorded one to see whether that still declares its own. A stub does
not count: a caller may declare only the signature, to avoid the imports of the implementation.

An async flow is found and checked in the same way. A `def` flow needs no check, since its run has the caller's plan.
"""

from __future__ import annotations

import ast
import importlib
import importlib.util
import inspect
import os
import sys
import textwrap
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from types import FunctionType
from typing import Final

import trio

from graft.apps import logger
from graft.plan.apps import REPLAY
from graft.plan.start_context import TASK_ORIGIN
from graft.plan.task_runs import APP_MODULE, target_name
from graft.worker.assignment import Assignment
from graft.worker.failures import StepFailure
from graft_dsl.python.app_tasks import TaskFlow, declared_function, name_in_app
from graft_dsl.python.steps import FlowFunction, Task

UNKNOWN: Final = (
    "The %s `%s` was enqueued from `%s`, but this worker has it from `%s`. It is assumed to have moved, because the "
    "former cannot be imported: %s: %s"
)

is_inspecting: ContextVar[bool] = ContextVar("graft_is_inspecting", default=False)
"""True during that import. An entered app then ignores declarations instead of refusing them."""


async def check_origin(assignment: Assignment, flow: FlowFunction | None) -> None:
    """Raise a StepFailure that parks the run if `flow`, the worker's own, is a namesake of the run's."""
    if flow is None:
        return
    module, _, name = dict(assignment.start_context).get(TASK_ORIGIN, "").partition(":")
    own_module = declared_function(flow).__module__
    # A run inherits the context of its starter, which may be about another task.
    if name != assignment.flow or module == own_module:
        return
    if getattr(assignment.node.action, "target", "") != f"{APP_MODULE}:{target_name(name)}":
        return
    if not await trio.to_thread.run_sync(_has_namesake, module, name, flow, abandon_on_cancel=True):
        return
    kind = "task" if isinstance(flow, TaskFlow) else "flow"
    raise StepFailure(
        REPLAY,
        f"the {kind} `{name}` was enqueued from `{module}`, but the worker has another one from `{own_module}`",
        f"when the one in `{own_module}` has no unfinished runs, rename it, and let the worker import both "
        f"modules; if you rename the one in `{module}` instead, cancel its runs first, or they count as moved; "
        f"if that one only declares the signature, make its body `...`",
    )


@cache
def _has_namesake(module: str, name: str, own: FlowFunction) -> bool:
    """Return whether a module implements another task or flow with the name of `own`, for the same app."""
    parts = module.split(".")
    if "__main__" in parts or parts[0] in sys.stdlib_module_names or not all(map(str.isidentifier, parts)):
        return False  # Importing it could run a program.
    token = is_inspecting.set(True)
    try:
        spec = importlib.util.find_spec(module)
        if spec is None or _is_defined_in(own, spec.origin):
            return False
        values = list(vars(importlib.import_module(module)).values())
    except (Exception, SystemExit) as error:
        if not (isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}.")):
            kind = "task" if isinstance(own, TaskFlow) else "flow"
            logger.warning(UNKNOWN, kind, name, module, declared_function(own).__module__, type(error).__name__, error)
        return False
    finally:
        is_inspecting.reset(token)
    # A decorator above a task has copied its attributes. `isinstance` would evaluate a lazy proxy.
    flows = [getattr(value, "flow", None) for value in values if issubclass(type(value), (Task, FunctionType))]
    flows += [value for value in values if issubclass(type(value), FlowFunction)]
    return any(
        isinstance(flow, FlowFunction)
        and isinstance(flow, TaskFlow) == isinstance(own, TaskFlow)
        and declared_function(flow).__module__ == module
        and name_in_app(flow) == name
        and getattr(flow.app, "name", None) == getattr(own.app, "name", None)
        and not is_stub(declared_function(flow))
        for flow in flows
    )


def is_stub(function: Callable[..., object]) -> bool:
    """Return whether a function has no implementation, because its body does nothing or only raises."""
    try:
        # Unlike the function, its code does not lead past a decorator, which may be the implementation.
        definition = ast.parse(textwrap.dedent(inspect.getsource(function.__code__))).body[0]
    except OSError, SyntaxError:
        return False
    return isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef) and all(map(_is_placeholder, definition.body))


def _is_placeholder(statement: ast.stmt) -> bool:
    match statement:
        case ast.Pass() | ast.Raise() | ast.Expr(ast.Constant()):
            return True
        case ast.Return(None | ast.Constant(None) | ast.Name("NotImplemented")):
            return True
    return False


def _is_defined_in(flow: FlowFunction, path: str | None) -> bool:
    """Return whether a task or a flow is from a file, which may have another module name in each process."""
    with suppress(OSError):
        return path is not None and os.path.samefile(path, inspect.unwrap(flow.function).__code__.co_filename)
    return False
