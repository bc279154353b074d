"""The records that describe runs to the HTTP API. Timestamps are Unix time in milliseconds."""

from __future__ import annotations

from typing import Any, Literal

from attrs import NOTHING, AttrsInstance, fields_dict, frozen

from graft.api.logs import LogLine
from graft.api.runs import ArtifactView, EventView
from graft.plan import ErrorRecord
from graft.use_cases.explanations.causes import Cause
from graft.use_cases.explanations.step_details import AttemptView

OperationName = Literal["cancel", "pause", "unpause", "resume", "retry", "upgrade"]


def build_from[T: AttrsInstance](cls: type[T], source: object, /, **given: Any) -> T:
    """Build a record from the `given` fields, and take its other required ones from the attributes of `source`."""
    required = (name for name, field in fields_dict(cls).items() if field.default is NOTHING)
    return cls(**{name: getattr(source, name) for name in required if name not in given}, **given)


@frozen
class RunLink:
    """A reference to another run."""

    run_id: str
    name: str
    status: str
    is_parked: bool
    is_queued: bool


@frozen
class RunDetail:
    """A run without its steps.

    Attributes:
        status: The display status, which can also be `waiting`, `paused` or `interrupted`.
        waiting: The user input that the run needs, if it cannot continue by itself.
        started_by: A user, `schedule:NAME` or `trigger:NAME`. Empty if unknown.
        params: The params, with secrets masked and large values summarized.
        took_ms: The duration so far, without the time that it was paused, interrupted or finished.
        error_line: If a command failed the run, the line of its output that best explains why.
        failed_step: The path of the step where its first error arose, or "".
        up_to: The nodes that it was started to run up to, if it runs only a part of its flow.
        counts: The number of steps by status, without the groups, maps and loops around them. An item counts as one.
        tolerated: The number of failed steps and items that did not fail the run, or 0 if it failed.
        signals: The names of the signals that the flow accepts.
        operations: The operations that apply to the run in this status.
        parent: For a hook, the run that triggered it.
        last_event: The `seq` of the latest event.
        cost: The cost of its finished attempts.
        app: The app whose workers run it, or "". `release` is the release that it belongs to now.
        alias: The alias that it was started with, or "". `tenant` is the same for its tenant.
        starter: The run whose flow started it, or "". That may have been removed.
        awaited_run: If it only waits, and waits for other runs, the first of those. Otherwise "".
        is_parked: True if its code cannot replay or continue it. `status` is then usually `waiting`.
        is_queued: True if it only lacks a slot, a pool, a key or a worker. `status` is then usually `running`.
        is_async: True if its flow is an async function, and False if it is a DAG.
        dismissed: If its failure was dismissed, the user and their note. Otherwise "".
        has_conversation: True if its recent steps include those of an agent.
        version: The deployed version that it uses, if that is a stored one.
        current_version: The current version of its flow, if that is deployed.
    """

    run_id: str
    name: str
    status: str
    reason: str
    waiting: str | None
    generation: int
    started_at: int
    started_by: str
    ended_at: int | None
    took_ms: int
    schedule: str
    scheduled_for: int | None
    plan_hash: str
    doc: str
    labels: dict[str, str]
    params: dict[str, Any]
    outputs: Any
    state: dict[str, Any]
    error: ErrorRecord | None
    error_line: str
    failed_step: str
    up_to: tuple[str, ...]
    counts: dict[str, int]
    tolerated: int
    signals: tuple[str, ...]
    operations: tuple[OperationName, ...]
    parent: str | None
    hooks: tuple[RunLink, ...]
    last_event: int
    cost: float
    app: str
    release: str
    alias: str
    tenant: str
    starter: str
    awaited_run: str
    dismissed: str
    is_parked: bool
    is_queued: bool
    is_async: bool
    has_conversation: bool = False
    version: int | None = None
    current_version: int | None = None


@frozen
class StepNode:
    """A step in a graph, a timeline or a list of items.

    A graph also has a node of the kind `nursery` for each nursery of an async flow. It is the `parent` of the calls in
    it, but it is not a step.

    Attributes:
        parent: The path of the enclosing step, or "" at the top of the response.
        name: The last part of the path.
        label: For a map item, a short form of its value.
        shape: A `scope` contains other steps. The items of a `map` or `loop` are listed separately.
        status: The display status, which can also be `interrupted`.
        took_ms: The duration, without the time that the run was paused, interrupted or finished. Null while it grows.
        counting_from: While the duration grows, the timestamp to subtract from the current time to get it.
        counts: The number of items or iterations by status, in which `failed` includes `timed_out`.
        due_at: When its timer fires.
        line: For a call of an async flow or a nursery, the source location as `file:number`.
        other_run: The run that the step has started, messaged or waited for, or "".
        parks_run: True if it is parked because the code cannot continue it, which parks the run.
    """

    path: str
    parent: str
    name: str
    label: str
    kind: str
    shape: Literal["step", "scope", "map", "loop"]
    role: Literal["body", "finally", "undo"]
    status: str
    reason: str
    attempt: int
    member: str
    started_at: int | None
    ended_at: int | None
    took_ms: int | None
    counting_from: int | None
    due_at: int | None
    counts: dict[str, int]
    is_undone: bool
    line: str
    other_run: str
    parks_run: bool


@frozen
class GraphEdge:
    """A dependency between two nodes with the same parent, by path."""

    source: str
    target: str
    kind: Literal["needs", "after", "catch", "finally", "undo"]


@frozen
class RunGraph:
    """The steps of a run or a scope, parents first, as of the event `seq`. `status` is the run's at that event."""

    status: str
    seq: int
    nodes: tuple[StepNode, ...]
    edges: tuple[GraphEdge, ...]
    is_truncated: bool


@frozen
class RunUpdate:
    """The current state of a watched run."""

    run: RunDetail
    graph: RunGraph


@frozen
class ItemList:
    """A page of map items or loop iterations. `counts` covers all pages and ignores the filters."""

    items: tuple[StepNode, ...]
    counts: dict[str, int]
    next_cursor: str | None


@frozen
class EventList:
    """A page of events."""

    items: tuple[EventView, ...]
    next_cursor: str | None


@frozen
class RunHistory:
    """Evenly spaced events out of `total`, including the first and the last. A short history is complete."""

    events: tuple[EventView, ...]
    total: int


@frozen
class TimelineBar:
    """A step that has started.

    Attributes:
        attempts: Including those from before a retry of the run, which precede the step's `started_at`.
        critical_ms: The time that it and its children spent on the critical path.
        omitted_items: For a large map or loop, the number of items that have no bar.
    """

    step: StepNode
    depth: int
    attempts: tuple[AttemptView, ...]
    critical_ms: int
    omitted_items: int


@frozen
class TimelineGap:
    """An interval in which no step ran, because the run had stopped. `until` is null if it has not continued."""

    since: int
    until: int | None
    status: Literal["finished", "paused", "interrupted"]


@frozen
class CriticalLink:
    """An interval of the critical path, with its milliseconds by activity. An empty `path` denotes the run.

    `took_ms` excludes the activity `ended`, which is the time between the end of the run and its retry.
    """

    path: str
    since: int
    until: int
    took_ms: int
    spent: dict[str, int]


@frozen
class Timeline:
    """The steps of a run over time, parents first. Of a large map or loop, only failed and slow items appear."""

    since: int
    until: int
    bars: tuple[TimelineBar, ...]
    gaps: tuple[TimelineGap, ...]
    critical_path: tuple[CriticalLink, ...]
    is_truncated: bool


@frozen
class ActivityTime:
    """The time that the critical path spent on one activity."""

    code: str
    text: str
    took_ms: int


@frozen
class StepCauses:
    """The reasons for the status of a step."""

    path: str
    status: str
    reason: str
    causes: tuple[Cause, ...]
    parks_run: bool


@frozen
class Explanation:
    """The reasons for the status and the duration of a run.

    Attributes:
        took_ms: The duration of the run.
        elapsed_ms: The sum of `spent`, which adds the time that it was queued, paused, interrupted or finished.
    """

    took_ms: int
    elapsed_ms: int
    spent: tuple[ActivityTime, ...]
    steps: tuple[StepCauses, ...]
    critical_path: tuple[CriticalLink, ...]


@frozen
class StepDetail:
    """Everything about one step except its log.

    Attributes:
        summary: A one-line description of the node.
        unknown_inputs: The reason for each input that is missing from `inputs`.
        has_output: True if the step has a result, which can be downloaded.
        output_note: Why `output` omits the result, or "" if it does not.
        traceback: The Python traceback of the latest failed attempt, or "".
        causes: Why the step is waiting, was stopped or ran again.
        progress: The message of its latest heartbeat.
        cost: The cost of its own finished attempts, or 0 in an earlier state with a different outcome.
        placement: The recorded reason for its member, or "".
    """

    step: StepNode
    doc: str
    summary: str
    inputs: dict[str, Any]
    unknown_inputs: dict[str, str]
    has_output: bool
    output: Any
    output_note: str
    error: ErrorRecord | None
    traceback: str
    attempts: tuple[AttemptView, ...]
    artifacts: tuple[ArtifactView, ...]
    causes: tuple[Cause, ...]
    progress: str
    cost: float
    placement: str


@frozen
class LogPage:
    """Consecutive log lines, oldest first.

    Attributes:
        before: The cursor for earlier lines, or null at the start of the log.
        after: The cursor for later lines, including those that are not written yet.
        has_more: True if later lines already exist.
        size: The size of the log in bytes.
        warnings: The reasons why lines may be missing.
    """

    lines: tuple[LogLine, ...]
    before: str | None
    after: str
    has_more: bool
    size: int
    warnings: tuple[str, ...]


@frozen
class LogMatch:
    """A line that matches a search. The page `after` its cursor starts with it."""

    line: LogLine
    cursor: str


@frozen
class LogMatches:
    """A page of search results, ordered by step. `warnings` are the reasons why lines may be missing."""

    items: tuple[LogMatch, ...]
    next_cursor: str | None
    warnings: tuple[str, ...]


@frozen
class GridCell:
    """One step of one run. `counts` has the items of a map or loop by status."""

    status: str
    took_ms: int | None
    attempt: int
    counts: dict[str, int]
    parks_run: bool


@frozen
class GridRow:
    """A step, with a cell for each run that has it. `median_ms` covers the cells that succeeded."""

    path: str
    name: str
    depth: int
    cells: tuple[GridCell | None, ...]
    median_ms: int | None


@frozen
class RunDuration:
    """The outcome of a run, and its duration so far without pauses. The fields are as in `RunDetail`."""

    run_id: str
    status: str
    started_at: int
    took_ms: int
    schedule: str
    scheduled_for: int | None
    tolerated: int
    is_parked: bool
    is_queued: bool


@frozen
class FlowGrid:
    """The latest runs of a flow by steps. Runs are ordered by scheduled time or else by start, latest first."""

    runs: tuple[RunDuration, ...]
    rows: tuple[GridRow, ...]
    is_truncated: bool


@frozen
class FlowTrends:
    """The latest runs of a flow, ordered as in `FlowGrid`.

    The percentiles cover successful runs. `success_rate`, from 0 to 1, ignores unfinished and cancelled runs. In a
    backlog the latest runs are unfinished, so it covers those that finished in the last `success_period_ms` instead.
    Otherwise that field is 0.
    """

    runs: tuple[RunDuration, ...]
    median_ms: int | None
    p95_ms: int | None
    success_rate: float | None
    success_period_ms: int
