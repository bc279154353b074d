"""Node actions, with one class per node kind.

Fields are stored in the plan. Class variables describe the kind to the rest of Graft, so no other module lists kinds. A
new kind needs a class here, an entry in `ACTIONS`, a module in `graft_dsl/kinds/` and, for a task, a worker handler.
"""

from __future__ import annotations

from typing import ClassVar, Final, Literal

from attrs import fields, frozen

from graft.plan.params import Param
from graft.plan.quantities import render_duration
from graft.plan.trees import Tree

Output = Literal["none", "text", "lines", "json", "file", "files"]
Outline = Literal["box", "pill", "note", "octagon"]


@frozen
class Action:
    """The base of all actions.

    A kind is a task (run by a worker), a scope (opens a block), or neither (only evaluates expressions).
    """

    kind: ClassVar[str]  # the flow file key that selects it
    is_task: ClassVar[bool] = False
    has_executor: ClassVar[bool] = False  # can run as a job on an external executor
    is_scope: ClassVar[bool] = False
    is_timer: ClassVar[bool] = False  # waits for a time, not for a user
    slots: ClassVar[int] = 0  # default concurrent attempts per member; 0 is unlimited
    errors: ClassVar[tuple[str, ...]] = ()  # kind-specific families of `graft.plan.error_types`
    shown: ClassVar[tuple[tuple[str, str], ...]] = ()  # (key, field) pairs that views show verbatim
    secrets: ClassVar[tuple[str, ...]] = ()  # fields that may read a declared secret
    credentials: ClassVar[tuple[str, ...]] = ()  # fields whose values are never shown
    allows_null: ClassVar[tuple[str, ...]] = ()  # fields in whose strings null is written as `null`, and is no error
    texts: ClassVar[tuple[str, ...]] = ()  # fields whose values become strings
    text_items: ClassVar[tuple[str, ...]] = ()  # fields whose items become strings
    outline: ClassVar[Outline] = "box"  # shape in diagrams
    color: ClassVar[str] = "#64748b"

    def summary(self) -> str:
        """Return a short description, or "" if the kind's name is enough."""
        return ""

    def opens(self) -> int | None:
        """Return the index of the block that the action opens, if any."""
        return None


def evaluated_fields(action: type[Action]) -> tuple[str, ...]:
    """Return the names of an action's expression fields. Path fields may also hold a plain string."""
    return _EVALUATED[action]


@frozen
class StepService:
    """A server that runs for one attempt of a `run` step. `ready` is a script that succeeds once it can be used."""

    name: str
    command: str
    ready: str
    ready_timeout_ms: int
    ready_overlap: bool = True  # whether further probes may run next to a slow one

    def variables(self, port: int, directory: str) -> dict[str, str]:
        """Return the environment variables that announce its port and directory."""
        prefix = service_prefix(self.name)
        return {f"{prefix}_PORT": str(port), f"{prefix}_DIR": directory}


def service_prefix(name: str) -> str:
    """Return the prefix of a service's environment variables."""
    return f"SERVICE_{name.upper().replace('-', '_')}"


@frozen
class RunAction(Action):
    """A shell command. `command` is never templated; pass values through `env` or `stdin`.

    `shell` is the argument list that precedes the command, or empty for the member's default. `skip_on` holds the
    sorted exit codes that skip the step.
    """

    kind = "run"
    is_task = True
    has_executor = True
    slots = 32
    errors = ("exit", "signal")
    shown = (("run", "command"),)
    secrets = ("env", "stdin")
    allows_null = ("stdin",)
    text_items = ("env",)
    color = "#3b7dd8"

    command: str
    env: Tree = ("dict",)
    stdin: Tree | None = None
    output: Output = "text"
    output_path: str | Tree | None = None  # a literal path for `output = "file"`, a glob for `"files"`
    cwd: str | Tree | None = None
    shell: tuple[str, ...] = ()
    skip_on: tuple[int, ...] = ()
    services: tuple[StepService, ...] = ()  # in the order in which they start

    def summary(self) -> str:
        return self.command


@frozen
class ExecAction(Action):
    """A program run without a shell. `argv` evaluates to a list of strings."""

    kind = "exec"
    is_task = True
    has_executor = True
    slots = 32
    errors = ("exit", "signal")
    secrets = ("env", "stdin")
    allows_null = ("stdin",)
    text_items = ("argv", "env")
    color = "#3b7dd8"

    argv: Tree
    env: Tree = ("dict",)
    stdin: Tree | None = None
    output: Output = "text"
    output_path: str | Tree | None = None
    cwd: str | Tree | None = None
    skip_on: tuple[int, ...] = ()

    def summary(self) -> str:
        return " ".join(str(part[1]) if part[0] == "const" else "…" for part in self.argv[1:] if part)


@frozen
class PythonAction(Action):
    """A call to `package.module:function`. `with_` evaluates to its keyword arguments."""

    kind = "python"
    is_task = True
    has_executor = True
    errors = ("python",)
    shown = (("python", "target"),)
    secrets = ("with_",)
    color = "#d69e2e"

    target: str
    with_: Tree = ("dict",)
    isolation: Literal["thread", "process"] = "thread"  # for sync functions
    event_loop: Literal["auto", "asyncio", "trio"] = "auto"  # for async functions
    pickle: bool = False  # parts of the result that have no codec are pickled
    # In an async flow: its function, a task or a closure that it calls, or a task of a DAG that it calls.
    role: Literal["task", "flow", "call", "inline", "nested"] = "task"

    def summary(self) -> str:
        return self.target


@frozen
class HttpAction(Action):
    kind = "http"
    is_task = True
    slots = 128
    errors = ("http",)
    shown = (("method", "method"),)
    secrets = ("url", "headers", "bearer")
    credentials = ("bearer",)
    texts = ("url", "bearer", "body")
    text_items = ("headers",)
    color = "#2f9e8f"

    url: Tree
    method: str = "GET"
    headers: Tree = ("dict",)
    bearer: Tree | None = None
    query: Tree = ("dict",)
    json: Tree | None = None
    body: Tree | None = None
    output: Output = "json"
    output_path: str | Tree | None = None

    def summary(self) -> str:
        return f"{self.method} {self.url[1] if self.url[0] == 'const' else '…'}"


@frozen
class NotifyAction(Action):
    """A notification to the services that `url` names, in Apprise's notation."""

    kind = "notify"
    is_task = True
    shown = (("level", "level"),)
    secrets = ("url",)
    credentials = ("url",)
    allows_null = ("url", "body", "title")
    color = "#2f9e8f"

    url: Tree
    body: Tree
    title: Tree = ("const", "")
    level: Literal["info", "success", "warning", "failure"] = "info"


@frozen
class FlowAction(Action):
    """A sub-flow, which sees only its own params."""

    kind = "flow"
    is_scope = True
    color = "#7c5cc4"

    block: int
    with_: Tree = ("dict",)

    def opens(self) -> int:
        return self.block


@frozen
class SleepAction(Action):
    """A durable wall-time sleep. `duration` evaluates to milliseconds or a string such as "15m"."""

    kind = "sleep"
    is_timer = True
    outline = "pill"
    color = "#94a3b8"

    duration: Tree

    def summary(self) -> str:
        return f"sleep {render_duration(self.duration[1])}" if self.duration[0] == "const" else ""


@frozen
class UntilAction(Action):
    """A durable timer that follows the system clock. `moment` evaluates to an ISO 8601 timestamp."""

    kind = "until"
    is_timer = True
    outline = "pill"
    color = "#94a3b8"

    moment: Tree

    def summary(self) -> str:
        return f"until {self.moment[1]}" if self.moment[0] == "const" else ""


@frozen
class WaitAction(Action):
    """A wait for a user's approval or for a signal.

    `fields` is the approval form. `by` restricts approvers to `role:ROLE` or `name:NAME` entries; if empty, anyone who
    can operate runs may approve. `default` is the result when `on_timeout` is "value".
    """

    kind = "wait"
    shown = (("wait", "what"),)
    allows_null = ("ask",)
    outline = "pill"
    color = "#c2571a"

    what: Literal["approval", "signal"]
    ask: Tree | None = None
    fields: tuple[Param, ...] = ()
    by: tuple[str, ...] = ()
    signal: str = ""
    on_timeout: Literal["fail", "skip", "value"] = "fail"
    default: Tree | None = None

    def summary(self) -> str:
        return f"{self.what} {self.signal}".rstrip()


@frozen
class ValueAction(Action):
    kind = "value"
    outline = "note"
    color = "#94a3b8"

    value: Tree


@frozen
class FailAction(Action):
    kind = "fail"
    allows_null = ("message",)
    outline = "octagon"
    color = "#c92a2a"

    message: Tree
    type: str = "failed"


@frozen
class GroupAction(Action):
    """A nested scope, whose nodes can refer to those of enclosing blocks."""

    kind = "nodes"
    is_scope = True

    block: int

    def opens(self) -> int:
        return self.block


PeerOperation = Literal["start", "run", "signal", "request", "find", "result", "state", "cancel", "close"]


@frozen
class PeerAction(Action):
    """An operation of an async flow on another run (`graft.plan.peers`). A flow file cannot declare one.

    To start a run, it has the encoded `plan` of a flow object, or the name of a deployed `flow`. A flow of an app has a
    `plan` and its app's `base`, which apply unless the app's current release has that flow. Any other `plan` runs with
    the base of its starter. `retention` is the flow's `RunRetention`, if it declares one.
    """

    kind = "peer"
    shown = (("operation", "operation"),)
    outline = "pill"
    color = "#7c5cc4"

    operation: PeerOperation
    with_: Tree = ("dict",)
    plan: str = ""
    flow: str = ""
    base: str = ""
    retention: tuple[int, int] | None = None
    signal: str = ""  # the signal of its own run that it closes
    cancel_with_parent: bool | None = None  # see `graft.arun`
    has_queueing: bool = False  # its arguments include fields of `Queueing`
    has_coalesce: bool = False  # the same for the argument `coalesce`
    has_queue: bool = False  # the same for the argument `queue`

    @property
    def starts(self) -> bool:
        """True if the operation starts its peer, unless that exists."""
        return bool(self.plan or self.flow)

    def summary(self) -> str:
        return f"{self.operation} {self.flow or self.signal}".rstrip()


ACTIONS: Final[dict[str, type[Action]]] = {
    action.kind: action
    for action in (
        RunAction,
        ExecAction,
        PythonAction,
        HttpAction,
        NotifyAction,
        FlowAction,
        SleepAction,
        UntilAction,
        WaitAction,
        ValueAction,
        GroupAction,
        FailAction,
    )
}
"""The actions of flow files by kind, in documentation order."""

ALL_ACTIONS: Final[dict[str, type[Action]]] = ACTIONS | {PeerAction.kind: PeerAction}
"""The actions of all steps by kind."""

KIND_NAMES: Final = {GroupAction.kind: "group", PeerAction.kind: "other run"}
"""The names under which kinds are displayed, where they differ."""

_EVALUATED: Final = {
    action: tuple(field.name for field in fields(action) if "Tree" in str(field.type))
    for action in ALL_ACTIONS.values()
}

KINDS: Final[tuple[str, ...]] = tuple(ACTIONS)
TASK_KINDS: Final = frozenset(kind for kind, action in ACTIONS.items() if action.is_task)
SCOPE_KINDS: Final = frozenset(kind for kind, action in ACTIONS.items() if action.is_scope)
SLOTS: Final = {kind: action.slots for kind, action in ACTIONS.items() if action.slots}
"""The default concurrent attempts per member, by kind."""
