"""Calls of tasks, flows and functions like `shell` inside an async flow.

The language passes such calls here through `graft.flow_runtime`. Each function describes the step, and returns the
awaitable that starts it (`steps`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from string.templatelib import Template
from typing import Any, Final, NoReturn

from graft.async_flows.current import running_loop
from graft.async_flows.maps import Map
from graft.async_flows.replay.divergence import InvalidOptions
from graft.async_flows.signals import SignalWait
from graft.async_flows.signatures import parameters_of, split_call, split_keywords
from graft.async_flows.specs import MAP_OPTIONS, BuiltIn, StepSpec
from graft.async_flows.steps import Step, prepare_call
from graft_dsl.grammar.names import sanitize_name
from graft_dsl.python.methods import method_refusal, needs_instance
from graft_dsl.python.recording import MAY_CHANGE
from graft_dsl.python.references import Misuse
from graft_dsl.python.shell_templates import expand_command
from graft_dsl.python.snapshots import snapshot
from graft_dsl.python.steps import FlowFile, FlowFunction, Planned, Task
from graft_dsl.python.verbs import shell

# The step options that an async flow does not have, and their alternatives.
_PYTHON_INSTEAD: Final = {
    **dict.fromkeys(("when", "join"), "use `if`"),
    **dict.fromkeys(("for_each", "matrix", "as", "each_key", *MAP_OPTIONS), "use `.map()`, a loop or a nursery"),
    **dict.fromkeys(("catch", "on_failure", "ends"), "use `try` and `except`"),
    "repeat": "use `while`",
    "fail_fast": "catch the error of each step, or put the steps in a `def` flow and await that",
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
    for problem, hint in option_refusals(task.options(), is_declared=True):
        refuse_options(problem, hint)
    return create_step(spec)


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
    if verb is shell and isinstance(payload, Template):
        try:
            payload, keys = expand_command(payload, keys)
        except Misuse as error:
            refuse_options(str(error), error.suggestion or "")
    options = {key.rstrip("_"): value for key, value in keys.items()}
    return create_step(StepSpec(name, BuiltIn(verb, snapshot(payload)), options))


def create_step(spec: StepSpec) -> Step:
    """Return the awaitable for a step."""
    loop = running_loop()
    spec.name = sanitize_name(str(spec.options.pop("name", spec.name)))
    for problem, hint in option_refusals(spec.options, is_declared=False):
        refuse_options(problem, hint)
    _take_may_change(spec)
    if spec.options:
        # The step is compiled later, when the flow may have changed a list or a dict among the options.
        spec.options = snapshot(spec.options)
    call = prepare_call(loop, spec)
    if spec.is_signal:
        return SignalWait(loop, call)
    return Step(loop, call)


def option_refusals(options: Mapping[str, Any], *, is_declared: bool) -> Iterator[tuple[str, str]]:
    """Yield a problem and a hint for each invalid option that the compiler would not report.

    The options of a decorator or a map (`is_declared`) may include `MAP_OPTIONS`.
    """
    for key, value in options.items():
        if key in _PYTHON_INSTEAD and not (is_declared and key in MAP_OPTIONS):
            yield f"a step of an async flow cannot have `{key}`", _PYTHON_INSTEAD[key]
        elif key == "max_parallel" and value is not None and (type(value) is not int or value < 1):
            yield f"invalid `max_parallel`: {value!r}", "use a positive integer"
        elif key == "tolerate" and not (type(value) is int or _is_percentage(value)):
            yield f"invalid `tolerate`: {value!r}", 'use a number of items, or a percentage such as "10%"'
        elif key == MAY_CHANGE and type(value) is not bool:
            yield f"invalid `{MAY_CHANGE}`: {value!r:.80}", "use True or False"


def _is_percentage(value: object) -> bool:
    return isinstance(value, str) and value.endswith("%") and value[:-1].isdigit()


def refuse_options(problem: str, hint: str) -> NoReturn:
    """Park the running flow, even if it catches the exception."""
    loop = running_loop()
    error = InvalidOptions(f"{loop.user_line()}: {problem}", hint=hint)
    loop.fail(error)
    raise error


def _take_may_change(spec: StepSpec) -> None:
    """Move `arguments_may_change` from the options, which are compiled, to the spec. Refuse it where it is unsafe."""
    options = spec.options
    if isinstance(spec.target, Task):
        options = spec.target.options() | options
    may_change = options.get(MAY_CHANGE, False)
    spec.options.pop(MAY_CHANGE, None)
    if may_change is False:
        return
    hint = "to change such a call while runs need it, use `graft.patched`"
    if not isinstance(spec.target, Task):
        refuse_options(f"`{spec.name}` cannot have `{MAY_CHANGE}`, which is only for tasks and inline steps", hint)
    if options.get("effect") == "once":
        refuse_options(f"the `once` step `{spec.name}` cannot have `{MAY_CHANGE}`", hint)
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
    for problem, hint in option_refusals(options, is_declared=True):
        refuse_options(problem, hint)
    max_parallel = options.get("max_parallel")
    tolerate = options.get("tolerate", 0)
    if isinstance(items, (str, bytes)):
        loop.refuse("`.map()` requires a list or a dict, not a string", "put the string in a list, or split it")

    steps: dict[Any, Step] = {}
    keyed = items.items() if isinstance(items, Mapping) else enumerate(items)
    for key, item in keyed:
        if isinstance(target, Task):
            steps[key] = call_task(target, (item, *args), dict(kwargs))
        else:
            steps[key] = call_flow(target, (item, *args), dict(kwargs))
    if _is_percentage(tolerate):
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
