"""Compilation of the steps that an async flow creates (`graft_dsl.python.calls`) to templates (`graft.plan.calls`).

This runs in the flow's worker, which has already imported the flow's modules.
"""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import Callable, Mapping
from contextvars import Context
from pathlib import Path
from types import FunctionType
from typing import Any, Final, Protocol

from attrs import evolve

from graft.app.flows.computed_durations import with_expired_timeouts, with_valid_durations
from graft.app.flows.python_flows import build_in_process, inspection, python_target
from graft.engine.driver.state.bounded_cache import LruCache
from graft.errors import InvalidFlow, UsageError
from graft.expressions.trees import free_vars
from graft.plan import Block, Node, Plan, Tree, encode
from graft.plan.actions import FlowAction, PythonAction, WaitAction
from graft.plan.calls import REQUEST_PREFIX
from graft.plan.signature import Signature
from graft.plan.sim_settings import Simulation
from graft.usercode.by_value.loading import sent_as
from graft.usercode.by_value.origins import is_named
from graft.usercode.functions import inspect_function
from graft.usercode.param_validators import ParamValidator
from graft.usercode.signatures import signature
from graft_dsl.compiler import compile_documents
from graft_dsl.python import expression, secret
from graft_dsl.python.calls import UNDO_PREFIX, StepSpec, fingerprint
from graft_dsl.python.documents import write_documents
from graft_dsl.python.interaction import receive
from graft_dsl.python.methods import is_bound_method, method_refusal
from graft_dsl.python.recording import Argument, Recording, recording
from graft_dsl.python.references import Misuse
from graft_dsl.python.steps import FlowFile, FlowFunction, Task

INHERITED_KEYS: Final = ("resources", "secrets", "defaults", "include")  # of the flow, which its steps refer to
MAX_CACHED: Final = 1024
_ANY_ARGUMENTS: Final = Signature((), None, accepts_any=True)

_templates: Final = LruCache[tuple[Any, ...], bytes](MAX_CACHED)


class Recorder(Protocol):
    """A simulation, which calls functions in its own process and mocks the other steps."""

    def target_of(self, task: Any) -> str: ...

    def compiled(self, template: Plan, simulation: Simulation, returns: Any) -> None: ...


def template_of(
    flow: FlowFunction, spec: StepSpec, secrets: Mapping[str, Any], base: Path, recorder: Recorder | None = None
) -> bytes:
    """Return the encoded template for a step of `flow`, which has declared `secrets`. Raises GraftError."""
    keys = {key: option for key, option in flow.keys.items() if key in INHERITED_KEYS}
    inherited = {key: option.value for key, option in keys.items()}
    text = fingerprint((spec.name, spec.options, spec.payload, spec.undo, list(spec.arguments), spec.expressions))
    key = (
        _cache_key(spec.target),
        _cache_key(spec.undo and spec.undo[0]),
        base,
        text,
        fingerprint((inherited, secrets)),
        recorder,
    )
    if (template := _templates.get(key)) is None:
        plan = Context().run(_compile, flow, keys, spec, secrets, base, recorder)  # in which no flow is running
        template = _templates.put(key, encode(plan))
    return template


def _cache_key(target: Any) -> object:
    """Identify the version of a task or a flow. Each run has its own copy of one that was sent by value."""
    if isinstance(target, FlowFile):
        return target.path, os.path.exists(target.path) and os.stat(target.path).st_mtime_ns
    function = getattr(target, "function", target)
    return sent_as.get(function, target) if callable(function) else None


def _target_of(task: Any, base: Path) -> str:
    function = getattr(task, "__graft_function__", task)
    if function in sent_as:
        return sent_as[function]
    if isinstance(function, ParamValidator) and not is_named(function):
        from graft.usercode.by_value.pickling import store_task

        return store_task(function, base)
    if is_bound_method(function):
        problem, hint = method_refusal(function)
        raise UsageError(problem, hint=hint)
    if "<" in function.__qualname__:
        hint = "workers find tasks by name, so define it with `def` outside the flow"
        raise UsageError(f"the task `{function.__name__}` is defined inside a function", hint=hint)
    return f"{function.__module__}:{function.__qualname__}"


def _empty() -> None:
    """The code of the flow that declares a template's node."""


def _compile(
    flow: FlowFunction,
    keys: dict[str, Argument],
    spec: StepSpec,
    secrets: Mapping[str, Any],
    base: Path,
    recorder: Recorder | None,
) -> Plan:
    hooks, functions = inspection(base), dict[str, Any]()
    own = spec.target.function if isinstance(spec.target, Task) else None

    @functools.cache
    def target_of(task: Any) -> str:
        functions[target := recorder.target_of(task) if recorder else _target_of(task, base)] = getattr(
            task, "__graft_function__", task
        )
        return target

    def signature_of(function: Callable[..., Any]) -> Signature:
        return _ANY_ARGUMENTS if function is own else hooks.signature_of(function)

    def resolve(target: str, base: str) -> Signature:
        if target not in functions:
            return signature(target, base)
        is_checked = isinstance(spec.target, (FlowFunction, FlowFile))  # the others get their arguments later
        return hooks.signature_of(functions[target]) if is_checked else _ANY_ARGUMENTS

    def build_sub_flow(name: str, directory: Path) -> Any:
        if (target := python_target(name, str(directory))) is None:
            raise UsageError(f"{name} is not a Python flow", hint="`file.py:flow`, or `package.module:flow`")
        return build_in_process(target, float("inf")), target.base

    stub = FlowFunction(FunctionType(_empty.__code__, inspect.unwrap(flow.function).__globals__, "call"), keys)
    recorded = Recording(stub, {})
    recording.set(recorded)
    try:
        for name, source in secrets.items():
            secret(name, **source)
        _declare(with_valid_durations(spec))
        is_async = getattr(spec.target, "is_async", False)  # it gets exact arguments, which need no validator
        validation = (lambda *_: {}) if is_async else hooks.validation_of
        inspector = evolve(hooks, target_of=target_of, signature_of=signature_of, validation_of=validation)
        documents = write_documents(recorded, inspector, base)
        compiled = compile_documents(documents, base, python=resolve, flows=build_sub_flow, allow_outside=True)
    except Misuse as error:
        raise UsageError(str(error), hint=error.suggestion) from None
    except InvalidFlow as error:
        first: Any = next(item for item in error.diagnostics if getattr(item, "severity", "") == "error")
        expected = f"; expected {first.wanted}" if first.wanted else ""
        raise UsageError(f"invalid step `{spec.name}`: {first.message}{expected}", hint=first.suggestion) from None
    plan = compiled.plan
    node = with_expired_timeouts(_with_arguments(plan.root.nodes[0], spec), spec)
    check, undo = (
        _complete(other, spec, trees, functions) for other, trees in ((node.check, spec.trees()), (node.undo, {}))
    )
    root = evolve(plan.root, nodes=(evolve(node, check=check, undo=undo),), outputs=None)
    plan = evolve(plan, blocks=(root, *plan.blocks[1:]))
    if recorder is not None:  # the simulated members were set up before these needs were known
        plan = evolve(plan, blocks=tuple(map(_placed_anywhere, plan.blocks)))
        recorder.compiled(plan, compiled.simulation, spec.options.get("returns"))
    return plan


def _placed_anywhere(block: Block) -> Block:
    def anywhere(nodes: tuple[Node, ...]) -> tuple[Node, ...]:
        return tuple(evolve(node, runs_on=(), resources=()) for node in nodes)

    return evolve(block, nodes=anywhere(block.nodes), finals=anywhere(block.finals))


def _declare(spec: StepSpec) -> None:
    """Declare a step in the current recording, with placeholders for its arguments."""
    options = {f"{key}_": value for key, value in spec.options.items()}
    if spec.is_builtin:
        step = spec.target(spec.payload, name=spec.name, **spec.options)
    elif isinstance(spec.target, Task):
        step = spec.target.plan((), options | {"name_": spec.name})
    else:
        unknown = expression("from_json(run.id)")  # of any type
        step = spec.target(**dict.fromkeys(spec.trees(), unknown), **options, name_=spec.name)
    if spec.undo is None:
        return
    function, undo_options, has_arguments = spec.undo
    if has_arguments:
        step.undo({"python": function, **undo_options})
    else:
        placeholders = dict.fromkeys(spec.trees(UNDO_PREFIX))
        step.undo(function, **placeholders, **{f"{key}_": value for key, value in undo_options.items()})


def _with_arguments(node: Node, spec: StepSpec) -> Node:
    for tree in spec.expressions.values():
        if any(name != "params" and not name.startswith("secrets.") for name in free_vars(tree)):
            raise UsageError(
                f"an argument of `{spec.name}` is a placeholder of a `def` flow", hint="pass a Python value"
            )
    check, undo = node.check and _exact(node.check, {}), node.undo and _exact(node.undo, spec.trees(UNDO_PREFIX))
    node = evolve(_exact(node, spec.trees()), check=check, undo=undo)
    if spec.target is receive and isinstance(node.action, WaitAction):
        return evolve(node, action=evolve(node.action, signal=REQUEST_PREFIX + spec.payload))
    if spec.closure is not None and isinstance(node.action, PythonAction):
        return evolve(node, action=evolve(node.action, role="inline"), cache=None, executor="")  # from `defaults`
    return node


def _complete(node: Node | None, spec: StepSpec, offered: dict[str, Tree], functions: Mapping[str, Any]) -> Node | None:
    """Give a check or an undo the `offered` arguments that it names. Raises UsageError if it lacks a required one.

    Otherwise that would show only during a recovery.
    """
    if node is None or not isinstance(node.action, PythonAction) or node.action.target not in functions:
        return node
    function, given = functions[node.action.target], {key[1] for key, _ in node.action.with_[1:]}
    if "__wrapped__" in vars(function) or "0" in given:  # its signature does not tell
        return node
    params = inspect_function(node.action.target, function).params
    for name in (name for name, param in params.items() if param.required and name not in given | offered.keys()):
        hint = "a check can name the step's own parameters and `ctx`; give an undo its arguments: `.undo(function, x)`"
        raise UsageError(f"`{function.__name__}` needs the argument `{name}`, which `{spec.name}` lacks", hint=hint)
    return _exact(node, {name: tree for name, tree in offered.items() if name in params.keys() - given})


def _exact(node: Node, trees: dict[str, Tree]) -> Node:
    """Give a function or a sub-flow its arguments, in addition to those that it has."""
    action = node.action
    if not isinstance(action, (PythonAction, FlowAction)):
        return node
    entries = dict(action.with_[1:]) | {("const", name): tree for name, tree in trees.items()}
    action = evolve(action, with_=("dict", *entries.items()))
    return evolve(node, action=evolve(action, role="call") if isinstance(action, PythonAction) else action)
