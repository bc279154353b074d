"""The description of a step that an async flow has created: what it calls, and with which arguments and options.

A spec is compiled only when its step is recorded (`templates`), so a replay needs no compiler. The arguments of tasks
and sub-flows bypass the compiler. They are stored exactly, and the node reads them from the variable `ARGUMENTS`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from contextvars import Context
from functools import partial
from types import UnionType
from typing import Any, Final, NamedTuple, Union, get_args, get_origin

from attrs import Factory, define

from graft.plan import Tree
from graft.plan.actions import PeerOperation
from graft.plan.calls import ARGUMENTS
from graft.plan.defaults import DEFAULTS_ARGUMENT, with_marks
from graft_dsl.grammar.names import FLOW_NAME
from graft_dsl.python.references import Reference
from graft_dsl.python.steps import FlowFile, FlowFunction, Planned, Task
from graft_dsl.python.verbs import approval, signal, sleep, until

UNDO_PREFIX: Final = "undo."  # of the names of an undo's arguments

DERIVED_PREFIX: Final = "derived."
"""The prefix of the stored arguments that were computed when a call was recorded. They do not identify the call."""

# The options that apply to a map, and not to its steps.
MAP_OPTIONS: Final = ("max_parallel", "tolerate")

# The options that say how a step runs, and not what it does. An upgrade may change them.
_POLICIES: Final = frozenset(
    {"retry", "timeout", "total_timeout", "queue_timeout", "heartbeat", "cache", "priority", "uses", "doc", "labels"}
    | {"runs_on", "resources", "executor", "executor_options", "concurrency", "check", "check_delay", "undo", "queue"}
)


class BuiltIn(NamedTuple):
    """A built-in step, such as `shell("make")`."""

    # The function that declares such a step in a `def` flow.
    verb: Callable[..., Planned[Any]]
    # Its main argument, such as the command or the name of a signal.
    payload: Any


StartableFlow = FlowFunction | FlowFile | str
"""A flow of which an async flow can start a run. A string is a file, or the name of a deployed flow."""


def is_deployed(flow: StartableFlow) -> bool:
    """Return whether `flow` is the name of a deployed flow. Unlike in the library, a directory needs a slash."""
    return isinstance(flow, str) and bool(FLOW_NAME.fullmatch(flow)) and not flow.endswith((".toml", ".py"))


class PeerCall(NamedTuple):
    """An operation on another run (`graft.async_flows.peers`)."""

    operation: PeerOperation
    # The flow to start. For `find` it is the expected one, and for `result` it supplies the types.
    flow: StartableFlow | None = None
    # The name of that flow, or of the signal to close.
    name: str = ""
    # The type of a reply or of the state.
    returns: Any = Any
    # See `graft.arun`.
    cancel_with_parent: bool | None = None
    # The fields of `Queueing` that a start sets. Like the options of a task, a replay does not compare them.
    queueing: tuple[tuple[str, int | str], ...] = ()
    # The `coalesce` key of a start, which a replay does not compare either.
    coalesce: str = ""

    def identity(self) -> str:
        """Return its part of `StepSpec.identity`. Only a start depends on the flow, and only on its name."""
        if self.operation in ("find", "result"):
            return self.operation
        return f"{self.operation} {self.name}"


Target = Task[..., Any] | FlowFunction | FlowFile | BuiltIn | PeerCall
"""The task, flow, built-in step or operation that a step calls."""


class Closure(NamedTuple):
    """The function of an inline step, with the context variables of the code that has created it."""

    function: Callable[..., Any]
    context: Context


class Annotation(NamedTuple):
    """An agent's description of a step (`graft.agent_step_records`). It is recorded, but does not identify the call."""

    labels: tuple[tuple[str, str], ...]
    note: str


class Undo(NamedTuple):
    """The compensation of a step."""

    # A function, or a node table such as `{"run": "rm -r out"}`.
    function: Callable[..., Any] | dict[str, Any]
    options: dict[str, Any]
    # Without positional arguments, the function gets the step's result.
    has_arguments: bool


@define(eq=False)
class StepSpec:
    """A step as the flow has written it."""

    # The name of its node. The engine numbers the steps of one name.
    name: str

    target: Target

    # The step options of this call, without those of the `@task` decorator.
    options: dict[str, Any]

    # The values to store, by parameter name or, where a signature does not tell that, by position. Those of the undo
    # have `UNDO_PREFIX`.
    arguments: dict[str, Any] = Factory(dict)

    # The arguments that are secrets. The node gets an expression for them, so that they are never stored.
    # Invariant: no name is both here and in `arguments`.
    expressions: dict[str, Tree] = Factory(dict)

    # Set for an inline step.
    closure: Closure | None = None

    # The immutable values that the closure has captured, if the step has no `key`. Only their digest is stored.
    captured: dict[str, Any] = Factory(dict)

    undo: Undo | None = None

    # True if a call that another release of an app has recorded matches this one whatever its arguments were.
    arguments_may_change: bool = False

    annotation: Annotation | None = None

    @property
    def allows_pickle(self) -> bool:
        """True if the call or the task's decorator enables `pickle`."""
        if "pickle" in self.options:
            return bool(self.options["pickle"])
        return isinstance(self.target, Task) and bool(self.target.options().get("pickle"))

    @property
    def is_sub_flow(self) -> bool:
        return isinstance(self.target, (FlowFunction, FlowFile))

    @property
    def is_signal(self) -> bool:
        return isinstance(self.target, BuiltIn) and self.target.verb is signal

    @property
    def is_wait(self) -> bool:
        """True for a timer, a signal and an approval."""
        return isinstance(self.target, BuiltIn) and self.target.verb in (sleep, until, signal, approval)

    @property
    def is_plain_sleep(self) -> bool:
        """True for `graft.sleep` without options, which is a timer and needs no template."""
        return isinstance(self.target, BuiltIn) and self.target.verb is sleep and not self.options

    @property
    def payload(self) -> Any:
        """The main argument of a built-in step, or None."""
        return self.target.payload if isinstance(self.target, BuiltIn) else None

    @property
    def has_python_type(self) -> bool:
        """True for a built-in step whose `returns` is an annotation, and not a type in the syntax of a flow file."""
        returns = self.options.get("returns", "")
        return isinstance(self.target, BuiltIn) and not isinstance(returns, (str, dict, list))

    @property
    def converts_result(self) -> bool:
        """True if annotations convert the step's result from JSON, as for a typed signal or a `def` flow."""
        if isinstance(self.target, FlowFunction):
            return not self.target.is_async
        if isinstance(self.target, PeerCall):
            is_dag = isinstance(self.target.flow, FlowFunction) and not self.target.flow.is_async
            return self.target.returns is not Any or (is_dag and self.target.operation in ("run", "result"))
        return self.has_python_type

    def identity(self, names: Container[str] | None, *, names_modules: bool, former_name: str = "") -> str:
        """Return what has to be equal on replay, besides the stored arguments. `names` selects among the secret ones.

        It is part of `Call.digest`, so this text must never change for a given step. Without `names_modules`, it does
        not depend on where a class, such as that of a signal, is defined. `former_name` replaces that of a task.
        """
        if self.captured:
            return fingerprint(self.captured, names_modules)
        if isinstance(self.target, BuiltIn):
            options = {key: value for key, value in self.options.items() if key not in _POLICIES}
            return fingerprint((self.target.verb.__name__, self.target.payload, options), names_modules)
        # A flow file has no qualified name.
        name = getattr(self.target, "__qualname__", "")
        if isinstance(self.target, PeerCall):
            name = self.target.identity()
        elif isinstance(self.target, Task):
            name = former_name or self.target.stable_name or name
        expressions = [item for item in sorted(self.expressions.items()) if names is None or item[0] in names]
        return f"{name} {expressions}"

    def summary(self) -> str:
        """Describe a step that has no stored arguments, for messages."""
        if self.captured:
            return f"a closure over {', '.join(self.captured)}"
        if self.payload is None:
            return ""
        return fingerprint(self.payload)

    def add_arguments(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Add arguments, and return those that have to be stored."""
        to_store = {}
        for name, value in arguments.items():
            if isinstance(value, Reference):
                self.expressions[name] = value._tree
            else:
                to_store[name] = value
        self.arguments |= to_store
        return to_store

    def bind_param(self, argument: str, param: str) -> None:
        """Have the node read an argument from a secret param of the run, instead of storing it."""
        self.expressions[argument] = ("attr", ("var", "params"), param)
        del self.arguments[argument]

    def trees(self, prefix: str = "") -> dict[str, Tree]:
        """Return the expressions for the arguments of the step, or with `UNDO_PREFIX`, of its undo."""
        trees: dict[str, Tree] = {name: ("attr", ("var", ARGUMENTS), name) for name in self.arguments}
        trees |= self.expressions
        is_for_undo = prefix == UNDO_PREFIX
        return {
            name.removeprefix(prefix): tree
            for name, tree in trees.items()
            if name.startswith(UNDO_PREFIX) == is_for_undo
        }


def without_derived(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the stored arguments of a recorded call that the flow has passed itself."""
    return {name: value for name, value in stored.items() if not name.startswith(DERIVED_PREFIX)}


def sub_flow_params(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the stored arguments of a sub-flow's call that are for the sub-flow itself."""
    return {name: value for name, value in marked_arguments(stored).items() if not name.startswith(UNDO_PREFIX)}


def marked_arguments(stored: dict[str, Any]) -> dict[str, Any]:
    """Return `without_derived`, with marks on the fields that hold their defaults (`graft.plan.defaults`)."""
    marked: dict[str, Any] = with_marks(without_derived(stored), stored.get(DEFAULTS_ARGUMENT))
    return marked


def fingerprint(value: object, names_modules: bool = True) -> str:
    """Return a string that identifies an option's value in any process. It is part of `Call.digest`."""
    if value is None or type(value) is str:  # the most common values, ahead of the slow check for a `Mapping`
        return repr(value)
    if type(value) in (dict, list) and not value:
        return repr(value)
    of_part = fingerprint if names_modules else partial(fingerprint, names_modules=False)
    if isinstance(value, Reference):
        return repr(value._tree)
    if isinstance(value, Mapping):
        entries = sorted(f"{key!r}: {of_part(item)}" for key, item in value.items())
        return f"{{{', '.join(entries)}}}"
    if isinstance(value, (list, tuple)):
        return f"[{', '.join(map(of_part, value))}]"
    if isinstance(value, (set, frozenset)):
        return f"[{', '.join(sorted(map(of_part, value)))}]"
    if not names_modules and isinstance(value, type):
        return value.__qualname__
    if not names_modules and get_origin(value) in (Union, UnionType):
        return of_part(set(get_args(value)))
    if hasattr(value, "__qualname__"):
        return f"{value.__module__}:{value.__qualname__}"
    return repr(value)
