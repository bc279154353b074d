"""Compilation of an app's task to the plan of its runs (`graft.plan.task_runs`).

As for a call in an async flow, the task is declared without arguments as the only node of a `def` flow, so its options
mean the same everywhere. The params and the arguments are added to the compiled plan.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable
from contextvars import Context
from functools import partial
from pathlib import Path
from typing import Any, Final

from attrs import evolve

from graft.errors import UsageError
from graft.expressions.budget import Strictness
from graft.plan import Node, Param, Tree
from graft.plan.actions import PythonAction
from graft.plan.param_types import with_param_types
from graft.plan.params import params_read, replace_params
from graft.plan.python_types import annotated_type
from graft.plan.signature import Signature
from graft.plan.task_runs import ALL_PARAMS_ENTRY, APP_MODULE, target_name
from graft.programs.dag_builder import inspection
from graft.usercode.functions import inspect_function
from graft.usercode.param_validators import needs_validator
from graft.usercode.task_params import TaskParams, task_params
from graft_dsl.compiler import Compiled, compile_documents
from graft_dsl.grammar.names import name_problem, sanitize_name
from graft_dsl.python.app_tasks import TaskFlow, stand_in
from graft_dsl.python.documents import write_documents
from graft_dsl.python.recording import MAY_CHANGE, Recording, recording
from graft_dsl.python.steps import FlowFunction
from graft_dsl.python.verbs import ParamKeys
from graft_dsl.reader.sim_override import SimOverride

_ANY_ARGUMENTS: Final = Signature((), None, accepts_any=True)

_CALLER_OPTIONS: Final = ("max_parallel", "tolerate", MAY_CHANGE)
"""The options that apply only when a flow calls the task."""
_DAG_OPTIONS: Final = frozenset(
    "as catch each_key ends expands fail_fast for_each join matrix needs on_failure repeat when with".split()  # noqa: SIM905
)


def compile_task(
    flow: TaskFlow,
    base: Path,
    target_of: Callable[[Any], str],
    splice: SimOverride | None = None,
    *,
    is_simulated: bool = False,
    strictness: Strictness = Strictness.STRICT,
) -> Compiled:
    """Compile a task, given the function that names its check and its undo. Raises InvalidFlow or UsageError.

    If it `is_simulated`, no worker looks it up in its app, so `target_of` names the task too.
    """
    task = flow.task
    params = task_params(task.function)
    _check_declaration(flow, params)
    functions: dict[str, Any] = {}

    def target(function: Any) -> str:
        if function is task and not is_simulated:
            name = f"{APP_MODULE}:{target_name(flow.options()['name'])}"
        else:
            name = target_of(function)
        functions[name] = function
        return name

    plain = inspection()
    hooks = evolve(
        plain,
        target_of=target,
        signature_of=lambda _: _ANY_ARGUMENTS,
        validation_of=lambda *_: {},
        input_form=lambda name, value, _, read: plain.input_form(name, value, params.annotations.get(name, Any), read),
    )
    # In an empty context no async flow is running, so the task declares a node.
    documents = Context().run(lambda: write_documents(_record(flow, params), hooks, base))
    compiled = compile_documents(
        documents,
        base,
        python=lambda *_: _ANY_ARGUMENTS,
        splice=splice,
        allow_outside=True,
        pauses_gc=False,
        strictness=strictness,
    )

    (node,) = compiled.plan.root.nodes
    _check_attached(node, functions, params)
    declared = _declared_params(params, node)
    node = replace_params(node, partial(_read_with_default, params, node.name))
    root = evolve(compiled.plan.root, nodes=(_as_call(node, has_params=True),), params=declared, is_task=True)
    # A worker applies the rules of the other annotations, which may accept any string.
    types = {name: annotated_type(hint) for name, hint in params.annotations.items() if not needs_validator(hint)}
    return evolve(compiled, plan=with_param_types(evolve(compiled.plan, blocks=(root,), flow_paths=()), types))


def _check_declaration(flow: TaskFlow, params: TaskParams) -> None:
    name = flow.task.step_name
    for option in flow.task.options():
        if option.rstrip("_") in _DAG_OPTIONS:
            hint = "its run has only one step; set that option where a `def` flow calls the task"
            raise UsageError(f"the task `{name}` cannot have `{option}`", hint=hint)
    for param, annotation in params.annotations.items():
        if _has_param_keys(annotation):
            hint = "check the value in the task, and read a secret there; or use a flow"
            raise UsageError(f"the parameter `{param}` of the task `{name}` cannot have `Param` options", hint=hint)


def _has_param_keys(annotation: Any) -> bool:
    return isinstance(annotation, ParamKeys) or any(map(_has_param_keys, typing.get_args(annotation)))


def declare_params(flow: FlowFunction, params: TaskParams) -> None:
    """Give the empty flow that declares a task's step the params which schedules and expressions can name."""
    parameters = {}
    for name, param in params.declared.items():
        if name_problem(name) is None:
            default = None if param.is_optional else inspect.Parameter.empty
            parameters[name] = inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default)
            flow.function.__annotations__[name] = Any if param.is_optional else params.annotations[name]
    flow.params = inspect.Signature(list(parameters.values())).parameters


def _record(flow: TaskFlow, params: TaskParams) -> Recording:
    declaring = FlowFunction(stand_in(flow.task.function), flow.keys)
    declaring.app = flow.app
    declare_params(declaring, params)

    recorded = Recording(declaring, {}, has_source=False)
    recording.set(recorded)
    recorded.result = flow.task.plan((), {"name_": sanitize_name(flow.task.step_name)})
    (node,) = recorded.root.nodes
    node.site = flow.keys["name"].site
    for option in _CALLER_OPTIONS:
        node.keys.pop(option, None)
    return recorded


def _read_with_default(params: TaskParams, task: str, name: str) -> Tree:
    """Return the expression that reads a param, or else its default, which no run stores."""
    read = ("attr", ("var", "params"), name)
    if name not in params.annotations or not params.declared[name].is_optional:
        return read
    default = params.signature.parameters[name].default
    if default is inspect.Parameter.empty:
        return read
    if type(default) not in (str, int, float, bool, type(None)):
        hint = "give it no default, or a string, a number or None"
        raise UsageError(f"an option of the task `{task}` cannot read the default of `{name}`", hint=hint)
    return ("if", ("compare", ("const", name), (("in", ("var", "params")),)), read, ("const", default))


def _declared_params(params: TaskParams, node: Node) -> tuple[Param, ...]:
    """Return the params of the plan. One that an option reads needs a value or a default, even behind a decorator."""
    defaulted = {name for name, param in params.signature.parameters.items() if param.default is not param.empty}
    needed = set(params_read(node)) - defaulted
    return tuple(
        evolve(param, is_optional=False) if name in needed else param for name, param in params.declared.items()
    )


def _check_attached(node: Node, functions: dict[str, Any], params: TaskParams) -> None:
    """Raise UsageError if the check or the undo lacks an argument, which would otherwise show only in a recovery."""
    for role, attached, supplied in (("check", node.check, params.annotations), ("undo", node.undo, {})):
        action = None if attached is None else attached.action
        if not isinstance(action, PythonAction) or action.target not in functions:
            continue
        function = inspect_function(action.target, functions[action.target])
        given = {key[1] for key, _ in action.with_[1:]}
        for name, param in function.params.items():
            if param.required and not (function.is_wrapped or name in supplied or name in given):
                hint = "a check can name the task's own parameters and `ctx`, and an undo only `ctx`"
                raise UsageError(f"the {role} of the task `{node.name}` needs the argument `{name}`", hint=hint)


def _as_call(node: Node, *, has_params: bool) -> Node:
    """Return a node whose functions have exact arguments and results, and that stores their exceptions."""
    if node.check is not None:
        node = evolve(node, check=_as_call(node.check, has_params=has_params))
    if node.undo is not None:
        node = evolve(node, undo=_as_call(node.undo, has_params=False))
    if not isinstance(node.action, PythonAction):
        return node
    arguments = (*node.action.with_, ALL_PARAMS_ENTRY) if has_params else node.action.with_
    return evolve(node, action=evolve(node.action, with_=arguments, role="call"))
