"""The names under which an app's functions are stored in plans, and their lookup in this process.

A name must mean the same function in every process of a release, whatever each has run so far. So it depends only on
the program, and there is no registry of the functions that have been seen:

=========================================  =====================================================================
`__app__:order`                            A flow of the app, by its name, so that it can move to another module
`__app__:send`                             Likewise a task of the app, when it is started alone
`__app__:order.validators.cart`            The validator of one of its params
`shop.tasks:charge`                        What a module has under that name, which may also be `__main__`
`test_shop:test_order.locals.charge`       A nested function that the app's flows refer to through their closures
=========================================  =====================================================================

A task that declares a `name` is stored under that, in place of its function's name.

If the function of an async flow's call is gone from its module, it has *moved* to the only other module that defines
that name. But `sms:send` must not become `mail:send` when a rollback removes it. So a call records the modules that had
such a *namesake* already. A plan cannot, since its hash must not depend on what is imported, so its nodes follow only
a task that declares its name.

Modules are imported as the program itself would import them. Unlike `graft.usercode.importer`, this changes neither
`sys.path` nor `sys.modules`.
"""

from __future__ import annotations

import importlib
import inspect
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property, partial
from types import FunctionType
from typing import Any, Final

from attrs import evolve

from graft.apps.refusals import check_plan
from graft.errors import UsageError
from graft.plan import Node, Plan
from graft.plan.actions import PythonAction
from graft.plan.task_runs import APP_MODULE, target_name
from graft.usercode.functions import PythonFunction, inspect_function
from graft.usercode.importer import TargetProblem, split_target
from graft.usercode.param_validators import ParamValidator
from graft.values.classes import load_module
from graft_dsl.python.app_tasks import TaskFlow
from graft_dsl.python.methods import is_bound_method, method_refusal
from graft_dsl.python.options import Configured
from graft_dsl.python.steps import FlowFunction, Task, task_modules

NAMESAKES_LABEL: Final = "graft.namesakes"
_VALIDATORS: Final = ".validators."
_LOCALS: Final = "locals"
_MISSING: Final = object()


class _Missing(TargetProblem):
    """A function or its module does not exist, as opposed to failing on import."""


class Targets:
    """The functions of an app, given its flows by name. This is its `AppCode`, which any thread may use."""

    def __init__(self, flows: Mapping[str, FlowFunction]) -> None:
        self._flows = {target_name(name): flow for name, flow in flows.items()}

        # The object that each target named when it was last looked up, and the result of inspecting it.
        self._inspected: dict[str, tuple[object, PythonFunction]] = {}

    def target_of(self, task: Callable[..., Any]) -> str:
        """Return the target of a task, a flow, a validator or a plain function. Raises UsageError if it has none."""
        if isinstance(task, ParamValidator):
            return self._validator_target(task)
        function = _function_of(task)
        for name, flow in self._flows.items():
            if flow.function is function:
                return f"{APP_MODULE}:{name}"
        if is_bound_method(function):
            problem, hint = method_refusal(function)
            raise UsageError(problem, hint=hint)
        target = _global_target(function, self._flows)
        if target is None:
            return self._nested_target(function)
        return _stable_target(target, function)

    def resolve(self, target: str) -> PythonFunction:
        """Return what a target names now, so that a patch applies. Raises TargetProblem, also if an import fails."""
        return self._inspect(target, self.find(target))

    def _inspect(self, target: str, found: object) -> PythonFunction:
        known = self._inspected.get(target)
        if known is None or known[0] is not found:
            known = (found, inspect_function(target, found))
            self._inspected[target] = known
        return known[1]

    def resolve_action(self, action: PythonAction, node: Node) -> PythonFunction:
        """Return the function of a node's action. Raises TargetProblem, also if it is no longer of the same kind."""
        try:
            function = self.resolve(action.target)
        except _Missing as problem:
            function = self._inspect(action.target, self._find_moved(action, node, problem))
        is_flow = action.role in ("flow", "inline")
        if is_flow != (function.flow is not None):
            expected = "an async flow" if is_flow else "a task"
            raise TargetProblem(f"in this release, `{action.target}` is not {expected}", type="python.TypeError")
        return function

    def label_namesakes(self, node: Node) -> Node:
        """Label a call's node, its check and its undo with the other modules that define their functions' names."""
        if node.check is not None:
            node = evolve(node, check=self.label_namesakes(node.check))
        if node.undo is not None:
            node = evolve(node, undo=self.label_namesakes(node.undo))
        if not isinstance(node.action, PythonAction) or node.action.role != "call":
            return node
        module, _, name = node.action.target.partition(":")
        others = sorted(self._definitions(name).keys() - {module})
        if not others:
            return node
        return evolve(node, labels=tuple(sorted((*node.labels, (NAMESAKES_LABEL, " ".join(others))))))

    def _find_moved(self, action: PythonAction, node: Node, problem: TargetProblem) -> object:
        """Return the function that an action's missing one has become, or raise a TargetProblem."""
        module, _, name = action.target.partition(":")
        if module == APP_MODULE and action.role == "call":
            missing = _Missing(f"this release has no task `{name}`", type=problem.type)
            missing.hint = f'if it has been renamed, keep its name with `@app.task(name="{name}")`'
            raise missing
        definitions = {} if module == APP_MODULE else self._definitions(name)
        namesakes = set(dict(node.labels).get(NAMESAKES_LABEL, "").split())
        candidates = [found for other, found in definitions.items() if other not in namesakes]
        if action.role != "call":
            candidates = [found for found in candidates if _declared_name(found)]
        # If a namesake is gone too, the candidate may be either of them.
        if len(candidates) == 1 and namesakes <= definitions.keys():
            return candidates[0]
        if module != APP_MODULE and name.isidentifier():
            problem.hint = f"if it has moved or been renamed, keep it importable as `{name}` from `{module}`"
        raise problem

    def _definitions(self, name: str) -> dict[str, object]:
        """Return the functions of a name that the modules with tasks or flows have, by the modules that define them."""
        definitions: dict[str, object] = {}
        for holder in sorted(task_modules | {flow.function.__module__ for flow in self._flows.values()}):
            module = sys.modules.get(holder)
            found: Any = _declaring(module, name) or getattr(module, "__dict__", {}).get(name)
            if issubclass(type(found), (Task, FunctionType)) and name == (_declared_name(found) or found.__name__):
                definitions[_module_name(found.__module__)] = found
        return definitions

    def check_plan(self, plan: Plan) -> None:
        """Raise UsageError if a plan that was compiled at run time has an option that an app refuses."""
        check_plan(plan)

    def _validator_target(self, validator: ParamValidator) -> str:
        owner, _, param = validator.__qualname__.rpartition(_VALIDATORS)
        nested = (found for candidates in self._nested.values() for found in candidates)
        for flow in (*self._flows.values(), *nested, _attribute(sys.modules.get(validator.__module__), owner)):
            if isinstance(flow, FlowFunction) and getattr(flow.validators, param, None) is validator:
                return self.target_of(flow) + _VALIDATORS + param
        raise _unnamed(owner)

    def _nested_target(self, function: Callable[..., Any]) -> str:
        target = _nested_name(function)
        candidates = self._nested.get(target, [])
        if not any(_function_of(candidate) is function for candidate in candidates):
            raise _unnamed(function.__qualname__)
        if len(candidates) > 1:
            hint = "workers find tasks by name: assign each to a variable of its module, or set its `__qualname__`"
            raise UsageError(f"several functions are named `{function.__qualname__}`", hint=hint)
        return target

    @cached_property
    def _nested(self) -> dict[str, list[Any]]:
        """The tasks, flows and functions that the app's flows reach through closures and options, by their names."""
        found: dict[str, list[Any]] = {}
        visited: dict[int, object] = {}
        pending: list[object] = list(self._flows.values())
        while pending:
            value = pending.pop()
            if id(value) in visited:
                continue
            visited[id(value)] = value
            pending += _references(value)
            if isinstance(value, (Task, FlowFunction, FunctionType)):
                candidates = found.setdefault(_nested_name(value), [])
                if not any(_function_of(candidate) is _function_of(value) for candidate in candidates):
                    candidates.append(value)
        return found

    def find(self, target: str) -> Any:
        """Return the object that a target names. Raises TargetProblem."""
        module, name = split_target(target)
        owner, _, param = name.partition(_VALIDATORS)
        if module == APP_MODULE:
            found = self._flows.get(owner, _MISSING)
            if isinstance(found, TaskFlow):
                found = found.task
        elif _LOCALS in owner.split("."):
            candidates = self._nested.get(f"{module}:{owner}", [])
            found = candidates[0] if len(candidates) == 1 else _MISSING
        elif module == "__main__":
            found = self._find_in_script(owner)
        else:
            found = _member(_import(module, target), owner)
        if param and isinstance(found, FlowFunction):
            # A release that has dropped a param, or its annotation, accepts any value for it.
            return getattr(found.validators, param, None) or _accepting_validator(module, name)
        if found is _MISSING or param:
            missing = f"flow `{owner}`" if module == APP_MODULE else f"function `{owner}` in `{module}`"
            raise _Missing(f"this release has no {missing}", type="python.AttributeError")
        return found

    def _find_in_script(self, name: str) -> Any:
        """Find what a script has defined. This process may have imported that script, as `graft worker` does."""
        modules = {_module_name(flow.function.__module__) for flow in self._flows.values()}
        for module in ("__main__", *(() if "__main__" in modules else sorted(modules))):
            found = _member(sys.modules.get(module), name)
            # Another script may have imported something else under that name, such as `main`.
            if isinstance(found, (Task, FlowFunction)) or _module_name(getattr(found, "__module__", "")) == module:
                return found
        return _MISSING


def _accepting_validator(module: str, name: str) -> ParamValidator:
    return ParamValidator(module, name, Any, inspect.Parameter.empty)


def _unnamed(name: str) -> UsageError:
    hint = "define it with `def` at module level, or next to a flow that refers to it by name"
    return UsageError(f"other workers could not find `{name}` by its name", hint=hint)


def _function_of(task: Any) -> Any:
    if isinstance(task, FlowFunction):
        return task.function
    return getattr(task, "__graft_function__", task)


def _module_name(name: str) -> str:
    """Return the name of a module in all processes. `multiprocessing` renames the main one in its children."""
    return "__main__" if name == "__mp_main__" else name


def _attribute(owner: object, path: str) -> Any:
    for name in path.split("."):
        owner = getattr(owner, name, _MISSING)
    return owner


def _declared_name(value: object) -> str:
    """Return the `name` of a task, which a decorator above it has copied, without evaluating a lazy proxy."""
    return getattr(value, "stable_name", "") if issubclass(type(value), (Task, FunctionType)) else ""


def _declaring(module: object, name: str) -> object | None:
    """Return the first task in a module that declares a name."""
    values = list(getattr(module, "__dict__", {}).values())
    return next((value for value in values if _declared_name(value) == name), None)


def _member(module: object, name: str) -> Any:
    """Return what a module has under a name, or else its task that declares the name."""
    found = _attribute(module, name)
    if found is _MISSING:
        return _declaring(module, name) or _MISSING
    return found


def _stable_target(target: str, function: Callable[..., Any]) -> str:
    """Put the name that a task of a module declares in its target. Raises UsageError if that leads elsewhere."""
    module, _, variable = target.partition(":")
    name = _declared_name(_attribute(sys.modules.get(module), variable))
    if not name or "." in variable:
        return target
    if _function_of(_member(sys.modules[module], name)) is not function:
        problem = f"the task `{variable}` declares the name `{name}`, which something else in `{module}` has"
        raise UsageError(problem, hint="rename that, or move one of them to another module")
    return f"{module}:{name}"


def _global_target(function: Callable[..., Any], flows: Mapping[str, FlowFunction]) -> str | None:
    """Return the function's own name, or else that of a variable that holds it in its module or a flow's."""
    named = _attribute(sys.modules.get(function.__module__), function.__qualname__)
    if _function_of(named) == function:  # a class method is a new object each time
        return f"{_module_name(function.__module__)}:{function.__qualname__}"
    for module in (function.__module__, *sorted({flow.function.__module__ for flow in flows.values()})):
        for name, value in list(getattr(sys.modules.get(module), "__dict__", {}).items()):
            # `isinstance` would evaluate a lazy proxy, such as Django's settings.
            if value is function or (issubclass(type(value), (Task, FlowFunction)) and value.function is function):
                return f"{_module_name(module)}:{name}"
    return None


def _nested_name(function: Any) -> str:
    name = function.__qualname__.replace("<lambda>", "lambda_").replace("<locals>", _LOCALS)
    if _LOCALS not in name.split("."):
        name = f"{_LOCALS}.{name}"
    return f"{_module_name(function.__module__)}:{name}"


def _references(value: object) -> Iterator[object]:
    """Yield the values through which an object can lead to a nested function."""
    if isinstance(value, TaskFlow):
        yield value.task
    elif isinstance(value, (Task, FlowFunction)):
        yield from value.options().values()
        yield from _captured(inspect.unwrap(value.function))
    elif isinstance(value, FunctionType):
        yield from _captured(inspect.unwrap(value))
    elif isinstance(value, Configured):
        yield from vars(value).values()
    elif isinstance(value, partial):
        yield from (value.func, *value.args, *value.keywords.values())
    elif isinstance(value, dict):
        yield from list(value.values())
    elif isinstance(value, (list, tuple)):
        yield from value


def _captured(function: object) -> Iterator[object]:
    for cell in getattr(function, "__closure__", None) or ():
        with suppress(ValueError):  # the variable is not bound
            yield cell.cell_contents


def _import(module: str, target: str) -> object:
    try:
        # A script is not imported a second time under the name of its file.
        return (
            importlib.import_module(module) if module in sys.modules else load_module(module, importlib.import_module)
        )
    except (Exception, SystemExit) as error:
        problem = f"this release cannot import `{module}` (required by `{target}`): {type(error).__name__}: {error}"
        is_missing = isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}.")
        kind = _Missing if is_missing else TargetProblem
        raise kind(problem, type=f"python.{type(error).__name__}") from error
