"""Modifiers: the node keys other than the kind.

Most apply to a class of kinds, given by `on`. Kind-specific modifiers are defined in `graft_dsl.kinds`, or at the end
of this file if several kinds share them.
"""

from __future__ import annotations

from typing import Literal, get_args

from attrs import frozen

from graft.plan.joins import DEFAULT_JOIN, JOINS
from graft.plan.named_queues import QUEUE_NAME, QUEUE_SYNTAX
from graft.plan.records import UNLIMITED_ATTEMPTS
from graft_dsl.grammar.affinity import AFFINITY
from graft_dsl.grammar.shapes import (
    Anything,
    AttachedNode,
    Bool,
    Condition,
    Duration,
    ErrorType,
    Fields,
    FilePath,
    Integer,
    IntegerTemplate,
    Items,
    KeyPart,
    KeySpec,
    ListOf,
    MachineResources,
    Matrix,
    Name,
    Number,
    OneOf,
    PoolUnits,
    RateTemplate,
    Shape,
    TableOf,
    TemplateText,
    Text,
    Tolerance,
    TypeText,
)

Layer = Literal["kind-specific", "per node", "per item", "per attempt", "general"]
LAYERS: tuple[Layer, ...] = get_args(Layer)
"""The levels at which modifiers apply, in nesting order."""

Default = Literal["every", "kind", "never"]
On = Literal["every kind", "mapped kinds", "tasks", "tasks and flows", "tasks and scopes", "opt-in"]


@frozen
class Modifier:
    """The definition of a modifier.

    `graft_dsl.grammar.keys` expands `on` into `kinds`; `instead` is the hint shown on other kinds. `default` allows the
    key in `[defaults]` ("every") or only in `[defaults.KIND]` ("kind"). `requires` names a companion key, and
    `is_inner` allows the key on an `undo` or `check`.
    """

    name: str
    shape: Shape
    on: On
    layer: Layer
    doc: str
    example: str
    default: Default = "never"
    requires: str | None = None
    kinds: tuple[str, ...] = ()
    is_inner: bool = False
    instead: str | None = None


_RETRY = Fields(
    {
        "attempts": KeySpec(
            Integer(1, unlimited=UNLIMITED_ATTEMPTS), "the maximum number of attempts, including the first (default: 3)"
        ),
        "initial": KeySpec(Duration(), 'the initial backoff (default: "1s")'),
        "factor": KeySpec(Number(1.0, 1000.0), "the backoff multiplier (default: 2)"),
        "max": KeySpec(Duration(), 'the maximum backoff (default: "1m")'),
        "jitter": KeySpec(Bool(), "randomize each delay between zero and the backoff (default: true)"),
        "on": KeySpec(ListOf(ErrorType()), 'error types to retry (default: ["*"])'),
        "never": KeySpec(ListOf(ErrorType()), "error types never to retry"),
        "then": KeySpec(
            OneOf(("fail", "pause"), "fail"),
            "what to do when retries are exhausted; `pause` parks the step if the error matches `on`",
        ),
        "max_lost": KeySpec(Integer(1), "how many times the step may lose its worker (default: 10)"),
    },
    example='{ attempts = 3, initial = "1s" }',
)
_REPEAT = Fields(
    {
        "until": KeySpec(Condition(), "the exit condition, evaluated on each iteration's result", required=True),
        "max": KeySpec(
            Integer(1, or_template=True), "the maximum number of iterations before the node fails", required=True
        ),
        "every": KeySpec(Duration(or_template=True), "the delay between iterations (default: none)"),
    },
    example="""{ until = "poll.out == 'done'", every = "30s", max = 100 }""",
)
_CATCH = Fields(
    {
        "on": KeySpec(ListOf(ErrorType(), min_length=1), "the error types to catch", required=True),
        "to": KeySpec(Name(), "the node that handles the failure", required=True),
    },
    example='{ on = ["http.402"], to = "declined" }',
)

_CACHE = Fields(
    {
        "ttl": KeySpec(Duration(positive=True), "how long a cached result stays valid", required=True),
        "key": KeySpec(
            ListOf(KeyPart(), min_length=1),
            "the cache key: `inputs` (all the step's inputs), `code` (its command or function), file contents and "
            'other values (default: ["inputs", "code"])',
        ),
        "observe": KeySpec(Bool(), "whether to trace a command, to see which files it uses (default: true)"),
    },
    shorthand="ttl",
    example='{ key = ["inputs", "code", "file:data/*.csv"], ttl = "1d" }',
)

CONCURRENCY = Fields(
    {
        "key": KeySpec(TemplateText(), "apply the limits separately to each value of this key"),
        "limit": KeySpec(Integer(1), "how many may be active at once (default: 1, or any number with a `rate`)"),
        "rate": KeySpec(RateTemplate(), "how often one may start"),
        "when_full": KeySpec(
            OneOf(("queue", "reject", "cancel_running"), "queue"),
            "what to do at a limit: wait, reject the new one, or cancel the oldest",
        ),
        "max_queue": KeySpec(Integer(0), "the queue length beyond which new ones are rejected"),
    },
    example='{ key = "${ params.env }", limit = 1 }',
    elsewhere={"group": "use `key`", "cancel-in-progress": 'use `when_full = "cancel_running"`'},
)

COMMON: tuple[Modifier, ...] = (
    Modifier("needs", ListOf(Name()), "every kind", "per node", "the node's dependencies", 'needs = ["fetch"]'),
    Modifier(
        "when",
        Condition(),
        "every kind",
        "per node",
        "skip the node when this is false",
        'when = "fetch.out.risk > 0.8"',
    ),
    Modifier(
        "join",
        OneOf(JOINS, DEFAULT_JOIN),
        "every kind",
        "per node",
        "which dependency outcomes allow the node to start",
        'join = "all_done"',
    ),
    Modifier(
        "for_each",
        Items(),
        "mapped kinds",
        "per node",
        "fan out: run once per item",
        'for_each = "${ params.warehouses }"',
    ),
    Modifier(
        "matrix",
        Matrix(),
        "mapped kinds",
        "per node",
        "run once per combination; `exclude` and `add` list individual combinations",
        'matrix = { py = ["3.11", "3.12"], os = ["linux", "mac"] }',
    ),
    Modifier(
        "as",
        Name("item"),
        "mapped kinds",
        "per node",
        "the name of the item variable",
        'as = "wh"',
        requires="for_each",
    ),
    Modifier(
        "each_key",
        TemplateText("a string or a template"),
        "mapped kinds",
        "per node",
        "a stable key that identifies each item, instead of its index",
        'each_key = "${ item.id }"',
        requires="for_each",
    ),
    Modifier(
        "max_parallel",
        Integer(1, or_template=True),
        "mapped kinds",
        "per node",
        "the maximum number of concurrent items",
        "max_parallel = 8",
        requires="for_each",
    ),
    Modifier(
        "tolerate",
        Tolerance(),
        "mapped kinds",
        "per node",
        "how many items may fail",
        'tolerate = "10%"',
        requires="for_each",
    ),
    Modifier(
        "fail_fast",
        Bool(),
        "mapped kinds",
        "per node",
        "`false` lets the rest of a map or group finish before a failure fails it; inherited by default",
        "fail_fast = false",
    ),
    Modifier(
        "on_failure",
        OneOf(("fail", "continue"), "fail"),
        "every kind",
        "per node",
        "`continue` records a failure without failing the scope",
        'on_failure = "continue"',
        "every",
    ),
    Modifier(
        "catch",
        ListOf(_CATCH),
        "every kind",
        "per node",
        "the errors to catch, and the node that handles each",
        'catch = [{ on = ["http.402"], to = "declined" }]',
    ),
    Modifier(
        "total_timeout",
        Duration(positive=True),
        "tasks and scopes",
        "per node",
        "the time limit across all attempts, including waits",
        'total_timeout = "10m"',
        "every",
    ),
    Modifier(
        "ends",
        OneOf(("failed",)),
        "every kind",
        "per node",
        "on a `catch` target: fail the scope after handling the error",
        'ends = "failed"',
    ),
    Modifier(
        "cache",
        _CACHE,
        "tasks",
        "per item",
        "reuse an earlier result with the same cache key instead of running",
        'cache = "1d"',
    ),
    Modifier(
        "concurrency",
        CONCURRENCY,
        "tasks and scopes",
        "per item",
        "a limit on this node's concurrent steps, across all runs of the flow",
        "concurrency = { limit = 2 }",
    ),
    Modifier(
        "uses",
        PoolUnits(),
        "tasks",
        "per item",
        "the units that each attempt acquires from the pools in `[resources]`",
        "uses = { pay_api = 1 }",
        "every",
        is_inner=True,
    ),
    Modifier(
        "priority",
        IntegerTemplate(-100, 100),
        "tasks",
        "per item",
        "scheduling priority; higher runs first (default: 0)",
        "priority = 10",
        "every",
    ),
    Modifier(
        "runs_on",
        TableOf(Text(empty=True), "name of a label"),
        "tasks",
        "per item",
        'required worker labels; `"*"` matches any value',
        'runs_on = { gpu = "*", zone = "eu" }',
        "every",
        is_inner=True,
    ),
    Modifier(
        "queue",
        Text(QUEUE_SYNTAX, plain=True, pattern=QUEUE_NAME.pattern),
        "tasks",
        "per item",
        "in an app, the queue whose workers run it",
        'queue = "mail"',
        "every",
        is_inner=True,
    ),
    Modifier(
        "affinity",
        AFFINITY,
        "tasks",
        "per item",
        "placement relative to other steps; a string is short for `same_as`",
        'affinity = { spread = "zones" }',
    ),
    Modifier(
        "undo",
        AttachedNode(),
        "tasks and flows",
        "per item",
        "a compensation task that reverts the step if its scope fails",
        'undo = { python = "shop.pay:refund" }',
    ),
    Modifier(
        "queue_timeout",
        Duration(positive=True),
        "tasks",
        "per item",
        "the time limit for each wait for a slot",
        'queue_timeout = "5m"',
        "every",
    ),
    Modifier(
        "repeat",
        _REPEAT,
        "tasks and scopes",
        "per item",
        "loop until a condition is true",
        """repeat = { until = "poll.out == 'done'", max = 100 }""",
    ),
    Modifier(
        "retry",
        _RETRY,
        "tasks",
        "per item",
        "the retry policy; `{}` means three attempts",
        "retry = { attempts = 3 }",
        "every",
        is_inner=True,
    ),
    Modifier(
        "timeout",
        Duration(positive=True, or_template=True),
        "tasks and scopes",
        "per attempt",
        "the time limit for one attempt, or for a whole group, sub-flow or `wait`",
        'timeout = "20s"',
        "every",
        is_inner=True,
    ),
    Modifier(
        "resources",
        MachineResources(),
        "tasks",
        "per attempt",
        "capacity to reserve on the worker: `cpu`, `memory` and custom resources",
        'resources = { cpu = 2, memory = "4GiB" }',
        "every",
        is_inner=True,
        instead="set it on the steps that run a command, a function or a request",
    ),
    Modifier("returns", TypeText(), "tasks", "kind-specific", "the type of the result", 'returns = { total = "int" }'),
    Modifier(
        "use",
        Name("template"),
        "every kind",
        "general",
        "apply a template; tables are merged, and the node's keys take precedence",
        'use = "api"',
        is_inner=True,
    ),
    Modifier(
        "doc",
        Text(empty=True),
        "every kind",
        "general",
        "a description of the node",
        'doc = "Fetch the order"',
        is_inner=True,
    ),
    Modifier(
        "labels",
        TableOf(Text(empty=True, plain=True)),
        "every kind",
        "general",
        "arbitrary key-value labels",
        'labels = { team = "shop" }',
        "every",
    ),
    Modifier(
        "effect",
        OneOf(("pure", "idempotent", "once"), "idempotent"),
        "tasks",
        "general",
        "the step's side effects: none, safe to repeat, or at most once",
        'effect = "once"',
        "every",
    ),
    Modifier(
        "check",
        AttachedNode(),
        "tasks",
        "general",
        "a task that determines whether an uncertain `once` step took effect",
        'check = "shop.carrier:was_handed_over"',
        requires="effect",
    ),
    Modifier(
        "check_delay",
        Duration(),
        "tasks",
        "general",
        "how long a request may still take effect; a negative `check` counts only after that",
        'check_delay = "2m"',
        requires="check",
    ),
    Modifier(
        "trust_check",
        Bool(),
        "tasks",
        "general",
        "accept a negative `check` while the attempt may still be running on a lost member; risks a second effect",
        "trust_check = true",
        requires="check",
    ),
)

# Modifiers shared by several kinds

WITH = Modifier(
    "with",
    TableOf(Anything(), "name of an argument"),
    "opt-in",
    "kind-specific",
    "arguments of the function, or params of the flow",
    'with = { order = "${ fetch.out }" }',
    "kind",
)
ENV = Modifier(
    "env",
    TableOf(TemplateText(), "name of a variable"),
    "opt-in",
    "kind-specific",
    "environment variables",
    'env = { ID = "${ params.id }" }',
    "every",
)
STDIN = Modifier(
    "stdin",
    TemplateText(),
    "opt-in",
    "kind-specific",
    "the command's standard input",
    'stdin = "${ json(fetch.out) }"',
)
CWD = Modifier(
    "cwd",
    FilePath("a directory"),
    "opt-in",
    "kind-specific",
    "the working directory",
    'cwd = "build"',
    "every",
)
OUTPUT = Modifier(
    "output",
    OneOf(("none", "text", "lines", "json", "file", "files"), "text"),
    "opt-in",
    "kind-specific",
    "how the output becomes the result",
    'output = "json"',
    "kind",
)
OUTPUT_PATH = Modifier(
    "output_path",
    FilePath(),
    "opt-in",
    "kind-specific",
    'the result file for `output = "file"`, or a glob pattern for `output = "files"`; for `http`, where to save the '
    "response body",
    'output_path = "report.pdf"',
    requires="output",
)
HEARTBEAT = Modifier(
    "heartbeat",
    Duration(positive=True),
    "opt-in",
    "per attempt",
    "the maximum time between heartbeats",
    'heartbeat = "30s"',
    "every",
)
ARTIFACTS = Modifier(
    "artifacts",
    ListOf(FilePath("a glob pattern"), min_length=1),
    "opt-in",
    "general",
    "glob patterns of files to store as artifacts, relative to `cwd` or the flow's directory",
    'artifacts = ["labels/*.pdf"]',
    "every",
)
SKIP_ON = Modifier(
    "skip_on",
    ListOf(Integer(1, 255), min_length=1),
    "opt-in",
    "kind-specific",
    "exit codes that mark the step as skipped",
    "skip_on = [99]",
    "every",
)
