"""Calls of tasks, flows and functions like `shell` inside an async flow.

The language passes such calls here through `graft.flow_runtime`. Each function describes the step, and returns the
awaitable that starts it (`steps`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final

from graft.async_flows.current import running_loop
from graft.async_flows.maps import Map
from graft.async_flows.signals import SignalWait
from graft.async_flows.signatures import parameters_of, split_call, split_keywords
from graft.async_flows.specs import BuiltIn, StepSpec
from graft.async_flows.steps import Step, prepare_call
from graft_dsl.grammar.names import sanitize_name
from graft_dsl.python.methods import method_refusal, needs_instance
from graft_dsl.python.recording import MAY_CHANGE
from graft_dsl.python.snapshots import snapshot
from graft_dsl.python.steps import FlowFile, FlowFunction, Planned, Task

MAP_OPTIONS: Final = ("max_parallel", "tolerate")

# The step options that an async flow does not have, and their alternatives.
_PYTHON_INSTEAD: Final = {
    **dict.fromkeys(("when", "join"), "use `if`"),
    **dict.fromkeys(("for_each", "matrix", "as", "each_key", *MAP_OPTIONS), "use `.map()`, a loop or a nursery"),
    **dict.fromkeys(("catch", "on_failure", "ends"), "use `try` and `except`"),
    "repeat": "use `while`",
    "needs": "await the other step first",
    "expands": "await further steps in the flow",
    "affinity": "use `runs_on`, or put the steps in a `def` flow and await that",
}


def call_task(task: Task[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Step:
    # This comes before the arguments are bound, which would blame one of them.
    if needs_instance(task):
        running_loop().refuse(*method_refusal(task))
    arguments, options = split_call(task.function, args, kwargs)
    spec = StepSpec(task.step_name, task, options)
    spec.add_arguments(arguments)
    declared = [key for key in task.options() if key not in MAP_OPTIONS]
    return create_step(spec, declared)


def call_flow(flow: FlowFunction | FlowFile, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Step:
    name = _step_name(flow)
    params = list(flow.params or ())
    keywords, options = split_keywords(kwargs, params)
    if len(args) > len(params) or keywords.keys() & params[: len(args)]:
        raise TypeError(f"{name}(): too many arguments; the flow takes {', '.join(params) or 'none'}")
    spec = StepSpec(name, flow, options)
    spec.add_arguments(dict(zip(params, args, strict=False)) | keywords)
    return create_step(spec)


def call_builtin(verb: Callable[..., Planned[Any]], name: str, payload: Any, keys: dict[str, Any]) -> Step:
    """Create the step that `verb(payload, **keys)` would declare in a `def` flow."""
    options = {key.rstrip("_"): value for key, value in keys.items()}
    return create_step(StepSpec(name, BuiltIn(verb, snapshot(payload)), options))


def create_step(spec: StepSpec, declared: Iterable[str] = ()) -> Step:
    """Return the awaitable for a step. `declared` has the options of its task's decorator."""
    loop = running_loop()
    spec.name = sanitize_name(str(spec.options.pop("name", spec.name)))
    for key in (*spec.options, *declared):
        if key in _PYTHON_INSTEAD:
            loop.refuse(f"a step of an async flow cannot have `{key}`", _PYTHON_INSTEAD[key])
    _take_may_change(spec)
    if spec.options:
        # The step is compiled later, when the flow may have changed a list or a dict among the options.
        spec.options = snapshot(spec.options)
    call = prepare_call(loop, spec)
    if spec.is_signal:
        return SignalWait(loop, call)
    return Step(loop, call)


def _take_may_change(spec: StepSpec) -> None:
    """Move `arguments_may_change` from the options, which are compiled, to the spec. Refuse it where it is unsafe."""
    options = spec.options
    if isinstance(spec.target, Task):
        options = spec.target.options() | options
    may_change = options.get(MAY_CHANGE, False)
    spec.options.pop(MAY_CHANGE, None)
    if may_change is False:
        return
    loop = running_loop()
    if may_change is not True:
        loop.refuse(f"invalid `{MAY_CHANGE}`: {may_change!r:.80}", "use True or False")
    hint = "to change such a call while runs need it, use `graft.patched`"
    if not isinstance(spec.target, Task):
        loop.refuse(f"`{spec.name}` cannot have `{MAY_CHANGE}`, which is only for tasks and inline steps", hint)
    if options.get("effect") == "once":
        loop.refuse(f"the `once` step `{spec.name}` cannot have `{MAY_CHANGE}`", hint)
    spec.arguments_may_change = True


def call_map(
    target: Task[..., Any] | FlowFunction | FlowFile,
    items: Iterable[Any],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
) -> Map:
    """Create a step for each item, and return the awaitable for all of them."""
    loop = running_loop()
    options = _pop_map_options(target, kwargs)
    max_parallel = options.get("max_parallel")
    if max_parallel is not None and (type(max_parallel) is not int or max_parallel < 1):
        loop.refuse(f"invalid `max_parallel`: {max_parallel!r}", "use a positive integer")
    tolerate = options.get("tolerate", 0)
    is_percentage = isinstance(tolerate, str) and tolerate.endswith("%") and tolerate[:-1].isdigit()
    if not (type(tolerate) is int or is_percentage):
        loop.refuse(f"invalid `tolerate`: {tolerate!r}", 'use a number of items, or a percentage such as "10%"')
    if isinstance(items, (str, bytes)):
        loop.refuse("`.map()` requires a list or a dict, not a string", "put the string in a list, or split it")

    steps: dict[Any, Step] = {}
    keyed = items.items() if isinstance(items, Mapping) else enumerate(items)
    for key, item in keyed:
        if isinstance(target, Task):
            steps[key] = call_task(target, (item, *args), dict(kwargs))
        else:
            steps[key] = call_flow(target, (item, *args), dict(kwargs))
    if is_percentage:
        tolerate = len(steps) * int(tolerate[:-1]) // 100
    return Map(
        loop, _step_name(target), steps, max_parallel or len(steps), tolerate, is_dict=isinstance(items, Mapping)
    )


def _step_name(target: Task[..., Any] | FlowFunction | FlowFile) -> str:
    if isinstance(target, FlowFile):
        return target.path.name.partition(".")[0]
    if isinstance(target, Task):
        return target.step_name
    return target.function.__name__


def _pop_map_options(target: Task[..., Any] | FlowFunction | FlowFile, kwargs: dict[str, Any]) -> dict[str, Any]:
    """Remove the options of a map from the keywords of its call, and return them with those of the task's decorator."""
    options = {}
    params: Collection[str]
    if isinstance(target, Task):
        options = {key: value for key, value in target.options().items() if key in MAP_OPTIONS}
        params = parameters_of(target.function).names
    else:
        params = target.params or ()
    for key in MAP_OPTIONS:
        for spelling in (key, f"{key}_"):
            if spelling in kwargs and spelling not in params:
                options[key] = kwargs.pop(spelling)
    return options
