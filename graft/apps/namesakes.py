"""The check that a worker's task is the one that was enqueued, and not a namesake in another module.

A worker finds a task by its name alone, so that it can move. One process cannot declare two tasks of one name, but a
caller and a worker may each import a different one. So a start records the module of its task. If the worker has the
task from another module, it imports the recorded one to see whether that still declares its own. A stub does
not count: a caller may declare only the signature, to avoid the imports of the implementation.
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
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.steps import FlowFunction, Task

UNKNOWN: Final = (
    "The task `%s` was enqueued from `%s`, but this worker has it from `%s`. It is assumed to have moved, because the "
    "former cannot be imported: %s: %s"
)

is_inspecting: ContextVar[bool] = ContextVar("graft_is_inspecting", default=False)
"""True during that import. An entered app then ignores declarations instead of refusing them."""


async def check_origin(assignment: Assignment, flow: FlowFunction | None) -> None:
    """Raise a StepFailure that parks the run if `flow`, the worker's own, is a namesake of the task that it calls."""
    if not isinstance(flow, TaskFlow):
        return
    module, _, name = dict(assignment.start_context).get(TASK_ORIGIN, "").partition(":")
    own_module = flow.task.function.__module__
    # A run inherits the context of its starter, which may be about another task.
    if name != assignment.flow or module == own_module:
        return
    is_the_task = getattr(assignment.node.action, "target", "") == f"{APP_MODULE}:{target_name(name)}"
    if is_the_task and await trio.to_thread.run_sync(_has_namesake, module, name, flow, abandon_on_cancel=True):
        raise StepFailure(
            REPLAY,
            f"the task `{name}` was enqueued from `{module}`, but the worker has another one from `{own_module}`",
            f"when the one in `{own_module}` has no unfinished runs, rename it, and let the worker import both "
            f"modules; if you rename the one in `{module}` instead, cancel its runs first, or they count as moved; "
            f"if that one only declares the signature, make its body `...`",
        )


@cache
def _has_namesake(module: str, name: str, own: TaskFlow) -> bool:
    """Return whether a module implements another task with the name of `own`, for the same app."""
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
            logger.warning(UNKNOWN, name, module, own.task.function.__module__, type(error).__name__, error)
        return False
    finally:
        is_inspecting.reset(token)
    # A decorator above a task has copied its attributes. `isinstance` would evaluate a lazy proxy.
    flows = (getattr(value, "flow", None) for value in values if issubclass(type(value), (Task, FunctionType)))
    return any(
        isinstance(flow, TaskFlow)
        and flow.task.function.__module__ == module
        and flow.options()["name"] == name
        and getattr(flow.app, "name", None) == getattr(own.app, "name", None)
        and not is_stub(flow.task.function)
        for flow in flows
    )


def is_stub(function: Callable[..., object]) -> bool:
    """Return whether a function has no implementation, because its body does nothing or only raises."""
    try:
        # Unlike the function, its code does not lead past a decorator, which may be the implementation.
        definition = ast.parse(textwrap.dedent(inspect.getsource(function.__code__))).body[0]
    except (OSError, SyntaxError):
        return False
    return isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef) and all(map(_is_placeholder, definition.body))


def _is_placeholder(statement: ast.stmt) -> bool:
    match statement:
        case ast.Pass() | ast.Raise() | ast.Expr(ast.Constant()):
            return True
        case ast.Return(None | ast.Constant(None) | ast.Name("NotImplemented")):
            return True
    return False


def _is_defined_in(flow: TaskFlow, path: str | None) -> bool:
    """Return whether a task is from a file, which may have another module name in each process."""
    with suppress(OSError):
        return path is not None and os.path.samefile(path, flow.function.__code__.co_filename)
    return False
