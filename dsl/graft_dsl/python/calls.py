"""The steps that an async flow creates while it runs (`graft.async_flows`).

Inside such a flow, a task or a function like `shell` describes its step with a `StepSpec`, and returns the awaitable
that the running flow makes of it. A spec is compiled only when its step is recorded, by declaring it in a flow of one
node. So its options mean what they mean in any flow, and a replay needs no compiler.

The arguments of functions and sub-flows bypass the compiler. They are stored exactly, and the node reads them from the
variable `ARGUMENTS`.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from contextvars import Context
from typing import Any, Final

from attrs import define, field

import graft.flow_runtime as flow_runtime
from graft.plan import Tree
from graft.plan.calls import ARGUMENTS
from graft_dsl.grammar.names import sanitize_name
from graft_dsl.python.methods import method_refusal, needs_instance
from graft_dsl.python.references import Reference
from graft_dsl.python.snapshots import snapshot

UNDO_PREFIX: Final = "undo."  # of the names of an undo's arguments
MAP_OPTIONS: Final = ("max_parallel", "tolerate")

PYTHON_INSTEAD: Final = {
    **dict.fromkeys(("when", "join"), "use `if`"),
    **dict.fromkeys(("for_each", "matrix", "as", "each_key", *MAP_OPTIONS), "use `.map()`, a loop or a nursery"),
    **dict.fromkeys(("catch", "on_failure", "ends"), "use `try` and `except`"),
    "repeat": "use `while`",
    "needs": "await the other step first",
    "expands": "await further steps in the flow",
    "affinity": "use `runs_on`, or put the steps in a `def` flow and await that",
}
"""The step options that an async flow does not have, and their alternatives."""


@define(eq=False)
class StepSpec:
    """A step of an async flow. `target` is a task, a flow, or the function for a built-in step with its `payload`.

    Attributes:
        arguments: The values to store, by parameter name or, where a signature does not tell that, by position.
        expressions: The arguments that are secrets, and so are not stored.
    """

    name: str
    target: Any
    options: dict[str, Any]
    arguments: dict[str, Any] = field(factory=dict)
    expressions: dict[str, Tree] = field(factory=dict)
    payload: Any = None
    is_builtin: bool = False
    duration: Any = None
    closure: tuple[Callable[..., Any], Context] | None = None  # of an inline step
    captured: dict[str, Any] = field(factory=dict)  # by that closure; only their digest is stored
    undo: tuple[Any, dict[str, Any], bool] | None = None  # its function or table, options, and whether it has arguments

    @property
    def allows_pickle(self) -> bool:
        declared = getattr(self.target, "_keys", {}).get("pickle")
        return bool(self.options.get("pickle", declared and declared.value))

    @property
    def is_signal(self) -> bool:
        return self.is_builtin and self.target.__name__ == "signal"

    @property
    def has_python_type(self) -> bool:
        """True for a built-in step whose `returns` is an annotation, and not a type in the syntax of a flow file."""
        return self.is_builtin and not isinstance(self.options.get("returns", ""), (str, dict, list))

    @property
    def converts_result(self) -> bool:
        """True if annotations convert the step's result from JSON, as for a typed signal or a `def` flow."""
        return self.has_python_type or not getattr(self.target, "is_async", True)

    def identity(self) -> str:
        """Return what has to be equal on replay, besides stored arguments. Policies such as `retry` may change."""
        if self.captured:
            return fingerprint(self.captured)
        if not self.is_builtin:
            return f"{getattr(self.target, '__qualname__', '')} {sorted(self.expressions.items())}"
        options = {key: value for key, value in self.options.items() if key not in _POLICIES}
        return fingerprint((self.target.__name__, self.payload, options))

    def summary(self) -> str:
        if self.captured:
            return f"a closure over {', '.join(self.captured)}"
        return "" if self.payload is None else fingerprint(self.payload)

    def warning(self) -> str:
        """Return a warning about the step's task, or an empty string."""
        if not hasattr(self.target, "_has_sync_wrapper") or not self.target._has_sync_wrapper():
            return ""
        return (
            f"the decorator above `@task` on `{self.target.__name__}` returns before the step runs, so it cannot retry "
            "or catch its errors: use `@task(retry=…)`, or put `@task` above the decorator"
        )

    def bind_param(self, argument: str, param: str) -> None:
        self.expressions[argument] = ("attr", ("var", "params"), param)
        del self.arguments[argument]

    def add_undo(self, function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """Add a compensation, and return its arguments."""
        if self.undo is not None:
            _refuse(f"`{self.name}` already has an `.undo()`", "combine the compensations into one function")
        if isinstance(function, dict) or not callable(function):
            self.undo = (snapshot(function), {}, False)
            return {}
        own, options = split_call(getattr(function, "function", function), args, kwargs, is_partial=not args)
        self.undo = (function, options, bool(args))
        return self.add_arguments({UNDO_PREFIX + name: value for name, value in own.items()})

    def add_arguments(self, arguments: dict[str, Any]) -> dict[str, Any]:
        self.expressions |= {name: value._tree for name, value in arguments.items() if isinstance(value, Reference)}
        stored = {name: value for name, value in arguments.items() if name not in self.expressions}
        self.arguments |= stored
        return stored

    def trees(self, prefix: str = "") -> dict[str, Tree]:
        """Return the expressions for the arguments of the step, or with `UNDO_PREFIX`, of its undo."""
        trees = {name: ("attr", ("var", ARGUMENTS), name) for name in self.arguments} | self.expressions
        selected = (name for name in trees if name.startswith(UNDO_PREFIX) == bool(prefix))
        return {name.removeprefix(prefix): trees[name] for name in selected}

    def restore(self, value: Any, decoder: Any) -> Any:
        """Convert the step's stored result to what awaiting it returns. Raises ValueError."""
        if hasattr(self.target, "restore_result"):
            return self.target.restore_result(value, decoder)
        if not self.has_python_type:
            return decoder.decode(value)
        return flow_runtime.convert(self.options["returns"], value, decoder)


_POLICIES: Final = frozenset(
    {"retry", "timeout", "total_timeout", "queue_timeout", "heartbeat", "cache", "priority", "uses", "doc", "labels"}
    | {"runs_on", "resources", "executor", "executor_options", "concurrency", "check", "undo"}
)


def fingerprint(value: Any) -> str:
    """Return a text that identifies an option's value in any process."""
    if isinstance(value, Reference):
        return repr(value._tree)
    if isinstance(value, Mapping):
        return f"{{{', '.join(sorted(f'{key!r}: {fingerprint(item)}' for key, item in value.items()))}}}"
    if isinstance(value, (list, tuple, set, frozenset)):
        parts = map(fingerprint, value)
        return f"[{', '.join(parts if isinstance(value, (list, tuple)) else sorted(parts))}]"
    return f"{value.__module__}:{value.__qualname__}" if hasattr(value, "__qualname__") else repr(value)


def _refuse(problem: str, hint: str) -> None:
    running = flow_runtime.running.get()
    assert running is not None
    running.refuse(problem, hint)


@functools.lru_cache(maxsize=1024)
def _signature(function: Any) -> tuple[inspect.Signature | None, frozenset[str], bool]:
    """Return the signature by which arguments get their names, if there is one; all names; and if it takes any."""
    params, accepts_any, context = flow_runtime.parameters(function)
    if isinstance(function, type):
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        fields = [inspect.Parameter(name, kind, default=None) for name in params]
        extra = [inspect.Parameter("_", inspect.Parameter.VAR_KEYWORD)] if accepts_any else []
        return inspect.Signature([*fields, *extra]), frozenset(params), accepts_any
    signature = inspect.signature(function)
    own = [param for param in signature.parameters.values() if param.name != context]
    is_positional = "__wrapped__" in vars(function) or any(param.kind is param.VAR_POSITIONAL for param in own)
    return None if is_positional else signature.replace(parameters=own), frozenset(params), accepts_any


def split_call(
    function: Any, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_partial: bool = False
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Split a call into the function's arguments and the step's options. Raises TypeError like the call itself."""
    signature, names, accepts_any = _signature(function)
    own, options = _split_options(kwargs, names, accepts_any=accepts_any)
    if signature is None:
        return {str(index): value for index, value in enumerate(args)} | own, options
    try:
        bound = (signature.bind_partial if is_partial else signature.bind)(*args, **own).arguments
    except TypeError as error:
        raise TypeError(f"{function.__name__}(): {error}") from None
    rest = next((name for name, param in signature.parameters.items() if param.kind is param.VAR_KEYWORD), "")
    return {name: value for name, value in bound.items() if name != rest} | bound.get(rest, {}), options


def _split_options(
    kwargs: dict[str, Any], params: Iterable[str], *, accepts_any: bool = False
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Separate the options. A function gets every keyword that it accepts, unless that is an option with a `_`."""
    unknown = [key for key in kwargs if key not in params]
    if not unknown:
        return kwargs, {}
    from graft_dsl.grammar.keys import MODIFIERS  # lazy: most calls have no options

    if accepts_any:
        options = [key for key in unknown if key.endswith("_") and (key == "name_" or key[:-1] in MODIFIERS)]
        if "effect" in unknown and isinstance(kwargs["effect"], str) and kwargs["effect"] == "once":
            _refuse('`effect="once"` would be passed to the function\'s `**` parameter', 'write `effect_="once"`')
    else:
        options = [
            key for key in unknown if key.endswith("_") or key == "name" or key in MODIFIERS.keys() - {"affinity"}
        ]
    own = {key: value for key, value in kwargs.items() if key not in options}
    return own, {key.rstrip("_"): kwargs[key] for key in options}


def _start(spec: StepSpec, declared: Iterable[str] = ()) -> Any:
    spec.name = sanitize_name(str(spec.options.pop("name", spec.name)))
    for key in (key for key in (*spec.options, *declared) if key in PYTHON_INSTEAD):
        _refuse(f"a step of an async flow cannot have `{key}`", PYTHON_INSTEAD[key])
    spec.options = snapshot(spec.options) if spec.options else spec.options
    running = flow_runtime.running.get()
    assert running is not None
    return running.step(spec)


def call_task(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    if needs_instance(task):  # before the arguments are bound, which would blame one of them
        _refuse(*method_refusal(task))
    arguments, options = split_call(task.function, args, kwargs)
    spec = StepSpec(task.function.__name__, task, options)
    spec.add_arguments(arguments)
    return _start(spec, task._keys.keys() - set(MAP_OPTIONS))


def call_flow(flow: Any, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    params = list(flow.params or ())
    own, options = _split_options(kwargs, params)
    if len(args) > len(params) or own.keys() & params[: len(args)]:
        raise TypeError(f"{name}(): too many arguments; the flow takes {', '.join(params) or 'none'}")
    spec = StepSpec(name, flow, options)
    spec.add_arguments(dict(zip(params, args, strict=False)) | own)
    return _start(spec)


def call_inline(spec: StepSpec) -> Any:
    for key in sorted(spec.options.keys() & {"cache", "executor", "executor_options", "isolation", "event_loop"}):
        _refuse(f"an inline step cannot have `{key}`", "move the function into a `@task`")
    return _start(spec)


def call_builtin(verb: Callable[..., Any], name: str, payload: Any, keys: dict[str, Any]) -> Any:
    """Create the step that `verb(payload, **keys)` would declare."""
    options = {key.rstrip("_"): value for key, value in keys.items()}
    spec = StepSpec(name, verb, options, payload=snapshot(payload), is_builtin=True)
    if verb.__name__ == "sleep" and not options.keys() - {"name"}:
        spec.duration = payload
    return _start(spec)


def call_map(target: Any, name: str, items: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Create a step for each item, and return the awaitable for all of them."""
    declared = {key: option.value for key, option in getattr(target, "_keys", {}).items() if key in MAP_OPTIONS}
    params = _signature(target.function)[1] if hasattr(target, "_keys") else target.params or ()
    names = [name for key in MAP_OPTIONS for name in (key, f"{key}_") if name in kwargs and name not in params]
    options = declared | {name.rstrip("_"): kwargs.pop(name) for name in names}
    width, tolerate = options.get("max_parallel"), options.get("tolerate", 0)
    if width is not None and (type(width) is not int or width < 1):
        _refuse(f"invalid `max_parallel`: {width!r}", "use a positive integer")
    if not (type(tolerate) is int or (isinstance(tolerate, str) and tolerate[-1:] == "%" and tolerate[:-1].isdigit())):
        _refuse(f"invalid `tolerate`: {tolerate!r}", 'use a number of items, or a percentage such as "10%"')
    if isinstance(items, (str, bytes)):
        _refuse("`.map()` requires a list or a dict, not a string", "put the string in a list, or split it")
    is_dict = isinstance(items, Mapping)
    steps = {key: target(item, *args, **kwargs) for key, item in (items.items() if is_dict else enumerate(items))}
    running = flow_runtime.running.get()
    assert running is not None
    return running.map(name, steps, is_dict, options)
