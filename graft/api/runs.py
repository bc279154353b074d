"""Response records for runs, steps and events. All timestamps are Unix time in milliseconds."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from attrs import field, frozen

from graft.plan import ErrorRecord, Plan
from graft.plan.calls import contested_signal_warning
from graft.reasons import parse_reason
from graft.statuses import CLEANUP_SKIPPED, FINAL, INTERRUPTED, PARKED

Idle = tuple[tuple[int, int], ...]
"""The (start, end) intervals during which a run was paused, interrupted or finished. An ongoing one ends with 0."""

LOCAL: Final = {"local": True}
"""Metadata for a field that only `StoredRuns` sets, and that is never sent over the wire."""

END_CURSOR: Final = 1 << 62
"""A cursor past every event. Watching from it just waits for the run to finish."""

WIDE_MAP: Final = 100
"""The number of items above which brief views only count a map's successful items."""

BLOCKING_KINDS: Final = ("doubt", "parked", "exception")
"""The kinds of inbox items that are failures, and not part of the flow."""

UPGRADE_KIND: Final = "upgrade"
"""The kind of the inbox item that asks for `graft member finalize-upgrade`."""

APP_KINDS: Final = ("no_worker", "unreplayable")
"""The kinds of inbox items that end by themselves when a suitable worker of their app connects."""

AWAITS_WORKER: Final = "a worker of its app"
"""The `waiting` of an app's run in a data directory that no process owns."""

MAX_ERROR_LINE: Final = 200  # characters
_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
_ERROR_WORD: Final = re.compile(r"(error|exception|fatal|panic)\b", re.IGNORECASE)


def active_ms(since: int, until: int, idle: Idle) -> int:
    """Return the time between two timestamps, excluding the idle intervals."""
    idle_ms = sum(max(0, min(end or until, until) - max(start, since)) for start, end in idle)
    return max(0, until - since - idle_ms)


def work_ms(since: int, until: int, status: str, idle: Idle) -> int:
    """Return the duration of a step or run that reached `status` at `until`.

    Running steps continue while their run is paused, so a pause during which one succeeded still counts as work.
    """
    if status == "succeeded":
        idle = tuple((start, end) for start, end in idle if end and end < until)
    return active_ms(since, until, idle)


def error_line(error: ErrorRecord | None) -> str:
    """Return the line of output that best explains a failed command, or "" for other errors.

    That is the last line that names an error, since hints and source excerpts often follow it, or else the last line.
    """
    origin = None if error is None else next(next(error.leaves(), error).origins())
    if origin is None or not origin.type.startswith(("exit.", "signal.")):
        return ""
    lines = [" ".join(line.split()) for line in reversed(_ESCAPE_SEQUENCE.sub("", origin.detail).splitlines())]
    line = next(filter(_ERROR_WORD.search, lines), "") or next(filter(None, lines), "")
    if origin.title.endswith(f": {line}"):
        return ""
    return line if len(line) <= MAX_ERROR_LINE else line[: MAX_ERROR_LINE - 1] + "…"


def error_type(error: ErrorRecord | None) -> str:
    """Return the type of an error or of the first one in a group, or "" if there is none."""
    leaf = None if error is None else next(error.leaves(), None)
    return "" if leaf is None else leaf.type


def condition(status: str, paused: str, waiting: str | None) -> str:
    """Return the display status, which adds `waiting`, `paused` and `interrupted` to the stored ones."""
    if status in FINAL:
        return status
    if waiting is not None:
        return "waiting"
    return INTERRUPTED if paused == INTERRUPTED else "paused" if paused else status


@frozen
class CallView:
    """The call of an async flow that created a step.

    Attributes:
        template: The key of its plan in `RunView.templates`.
        line: The source location, as `file:number`.
        nurseries: The enclosing nurseries and task groups, outermost first, as `file:number#occurrence`.
        after: The paths of the calls that its branch last waited for.
        arguments: An abbreviation of its arguments.
        is_cleanup: True if the flow made it while unwinding from the failure or the cancellation that ended the flow.
        release: In an app, the release that made it.
    """

    template: int
    line: str
    nurseries: tuple[str, ...] = ()
    after: tuple[str, ...] = ()
    arguments: str = ""
    is_cleanup: bool = False
    release: str = ""


@frozen
class Template:
    """The plan that equal calls share. Its root has one node, and its other blocks belong to a called flow."""

    key: int
    plan: Plan


@frozen
class StepView:
    """A step, or a node that has not started yet (with the status `pending`).

    Attributes:
        path: The step's address within the run, such as `deploy/upload[2]`.
        has_out: True if the step has a result, which `Client.output` returns.
        map_total: For a map, the number of items. `map_done` counts the finished ones.
        member: The member of the current or latest attempt.
        due_at: When its timer fires.
        item: For a map item, a short label.
        rounds: For a loop, the number of finished iterations.
        left_out: In a brief view, the number of successful items or calls omitted from `children`.
        cost: The cost of its own finished attempts.
        placement: Why its latest attempt got its member, or "" if no region, price, rule or file was involved.
        call: For a step that an async flow called, the call.
        other_run: The id of the run that the step has started, messaged or waited for, if any.
        parks_run: True if it is parked because the code cannot continue it (see `RunSummary.is_parked`).
        is_unresolved: True if it is `once`, and has finished without a result although it may have taken effect.
        is_confirmed: True if such a step is now known to have taken effect, so that a retry uses its result.
        release: In an app, the release that executed its latest attempt.
    """

    path: str
    node: str
    kind: str
    status: str
    attempt: int = 0
    started_at: int | None = None
    ended_at: int | None = None
    error: ErrorRecord | None = None
    reason: str = ""
    has_out: bool = False
    children: tuple[StepView, ...] = ()
    map_total: int | None = None
    map_done: int | None = None
    member: str = ""
    due_at: int | None = None
    item: str = ""
    rounds: int | None = None
    left_out: int = 0
    cost: float = 0.0
    placement: str = ""
    call: CallView | None = None
    other_run: str = ""
    parks_run: bool = False
    is_unresolved: bool = False
    is_confirmed: bool = False
    release: str = ""

    @property
    def needs_resolution(self) -> bool:
        """True if it is uncertain, and has no unfinished check."""
        return self.status == "uncertain" and all(check.status in FINAL for check in self.children)

    @property
    def is_suspended(self) -> bool:
        """True if the step is the function of an async flow, and waits for its calls instead of a user."""
        return self.status == "waiting" and parse_reason(self.reason).kind == "awaiting"

    @property
    def awaits_run(self) -> bool:
        """True if the step waits for `other_run`."""
        return self.status == "waiting" and bool(self.other_run)

    @property
    def lacks_worker(self) -> bool:
        """True if the step waits for a worker of its app to connect."""
        return self.status == "waiting" and parse_reason(self.reason).subkind == "no_app_worker"


@frozen
class RunSummary:
    """A run without its steps. Timestamps are Unix time in milliseconds.

    Attributes:
        name: The name of the flow.
        generation: Starts at 1, and increases when the run is reopened by a retry or an upgrade.
        paused: The cause of the pause, or "" if the run is not paused.
        idle: The (start, end) intervals during which it was paused, interrupted, or finished until a retry.
        waiting: The user input or the app's worker that it needs, or None if it can continue by itself. If
            it waits for other runs, this includes what those need.
        schedule: The schedule that started it, if any. `scheduled_for` is the scheduled time.
        is_left: True if it is paused and its process has exited without recording an interruption.
        started_by: The user who started it, `schedule:NAME` or `trigger:NAME`. Empty for a hook, or if unknown.
        cost: The cost of all its finished attempts, from the `hourly_cost` of members and executors.
        tolerated: The number of failed steps and map items that `tolerate`, `on_failure` or `catch` contained. It is 0
            if the run itself failed.
        error_line: If a command failed the run, the line of its output that best explains why.
        app: The app whose workers run it, if any. `release` is the release that it belongs to now.
        alias: The alias that it was started with, if any. That may name a later run by now.
        starter: The id of the run whose flow started it, if any.
        awaited_run: If it has nothing to do but wait, and waits for other runs, the id of the first of those. Unlike
            `waiting`, this does not mean that it needs a user.
        is_parked: True if its code cannot replay or continue it. A step that is only out of retries does not park its
            run.
        dismissed: If its failure was dismissed, the user and their note, as `by NAME: NOTE`.
        has_notices: True if the inbox lists notices about it, which keep it from being pruned.
        is_queued: True if it has no running step, and lacks a slot, a pool, a concurrency key or a worker. This needs
            cluster version 14.
        start_nonce: The `Start.nonce` of the start that created it, or 0.
        error_type: The type of its error, which filters compare as `error.type`.
        tenant: The tenant that it was started for, if any.
        problems_digest: A name for its failure and its notices, to pass to `Client.dismiss`.
    """

    run_id: str
    name: str
    status: str
    generation: int
    started_at: int
    ended_at: int | None
    paused: str
    reason: str
    idle: Idle = ()
    waiting: str | None = None
    schedule: str = ""
    scheduled_for: int | None = None
    is_left: bool = field(default=False, metadata=LOCAL)
    started_by: str = ""
    cost: float = 0.0
    tolerated: int = 0
    error_line: str = ""
    app: str = ""
    release: str = ""
    alias: str = ""
    starter: str = ""
    awaited_run: str = ""
    is_parked: bool = False
    dismissed: str = ""
    has_notices: bool = field(default=False, kw_only=True)
    is_queued: bool = field(default=False, kw_only=True)
    start_nonce: int = field(default=0, kw_only=True)
    error_type: str = field(default="", kw_only=True)
    tenant: str = field(default="", kw_only=True)
    problems_digest: str = field(default="", kw_only=True)

    @property
    def condition(self) -> str:
        if self.awaited_run and self.status == "running" and not self.paused:
            return "waiting"
        return condition(self.status, self.paused, self.waiting)

    @property
    def filter_status(self) -> str:
        """The status that filters compare: `queued` for a run that only waits for a slot, or else `condition`."""
        return "queued" if self.is_queued and self.condition == "running" else self.condition

    @property
    def label(self) -> str:
        """The status to show to a user: `parked`, `queued`, or else `condition`, which is the status in JSON."""
        return PARKED if self.is_parked else self.filter_status

    @property
    def is_interrupted(self) -> bool:
        """True if the run's process is gone and the run has not been resumed, even if it was paused before."""
        return self.is_left or self.paused == INTERRUPTED

    @property
    def nominal_time(self) -> int:
        """The time that orders the runs of a flow: the scheduled time, or else the start."""
        return self.scheduled_for or self.started_at

    def took_ms(self, now: int) -> int:
        return self._work_ms(self.started_at, self.ended_at or now, self.status)

    def step_ms(self, step: StepView, now: int | None = None) -> int | None:
        """Return the duration of one of its steps, or None if that has not started. An unfinished one needs `now`."""
        until = step.ended_at or now
        if step.started_at is None or until is None:
            return None
        return self._work_ms(step.started_at, until, step.status)

    def _work_ms(self, since: int, until: int, status: str) -> int:
        if self.generation > 1 and any(end == until for _, end in self.idle):
            return active_ms(since, until, self.idle)  # it finished within the millisecond of the retry
        return work_ms(since, until, status, self.idle)


@frozen
class AddedNodes:
    """The nodes that the step at `path` added at run time, as block 1 of `plan` (see `graft.plan.added_nodes`)."""

    path: str
    plan: Plan


@frozen(kw_only=True)
class RunView(RunSummary):
    """A run with its tree of steps.

    Attributes:
        flow_base: The directory or bundle against which the flow's relative paths resolve, or `app:NAME/RELEASE`.
        steps: The top-level steps.
        hooks: The most recent hook runs that it triggered.
        state: The flow's shared state.
        upgrades: The number of times that it was migrated to another plan.
        hinted_outputs: The outputs with their type hints, if they have any. Earlier clients cannot decode those.
        unread_signals: Once it has finished, the name of each accepted signal that no step received, oldest first.
        is_log_empty: True if the run has finished and is known to have no log lines, which saves reading them.
        templates: The plans of the calls among its steps.
        left_out: In a brief view, the number of successful calls omitted from `steps`.
        file_warnings: The first few steps that have used a file which stayed on another member, each in a sentence.
        condition_warnings: The first few conditions in which text such as "false" has counted as true.
        stays: The members that its steps prefer because of their files, each with the reason.
        contested_signal: The first signal that several of its sub-flows have waited for at once, if there is one.
        exception: The stored form of the exception that an async flow has raised, if that is the run's `error`.
        notices: The problems that keep it in the inbox until it is dismissed, such as a possible effect of a step.
        failure_warning: With `fail_fast = false`, a warning that names the failures of a live or cancelled run.
    """

    params: dict[str, Any]
    outputs: Any
    error: ErrorRecord | None
    plan: Plan
    plan_hash: str
    flow_base: str
    steps: tuple[StepView, ...]
    counts: dict[str, int]
    hooks: tuple[RunSummary, ...] = ()
    state: dict[str, Any] = field(factory=dict)
    added: tuple[AddedNodes, ...] = ()
    upgrades: int = 0
    hinted_outputs: Any = None
    unread_signals: tuple[str, ...] = ()
    is_log_empty: bool = field(default=False, eq=False)
    templates: tuple[Template, ...] = ()
    left_out: int = 0
    exception: Any = None
    contested_signal: str = ""
    notices: tuple[str, ...] = ()
    failure_warning: str = field(default="", kw_only=True)
    file_warnings: tuple[str, ...] = field(default=(), kw_only=True)
    stays: tuple[str, ...] = field(default=(), kw_only=True)
    condition_warnings: tuple[str, ...] = field(default=(), kw_only=True)

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings about failures, signals, skipped cleanup, missing files and conditions, and the notices."""
        warnings = (self.failure_warning, self.signal_warning, self.cleanup_warning, *self.file_warnings)
        return tuple(filter(None, (*warnings, *self.condition_warnings, *self.notices)))

    @property
    def cleanup_warning(self) -> str:
        """The warning that an async flow was stopped while it was parked, or ""."""
        steps = list(self.steps)
        # The list grows during the loop.
        for step in steps:
            if parse_reason(step.reason).skips_cleanup:
                return (
                    f"{CLEANUP_SKIPPED}, because it was parked: undos are not affected, but whatever its `except` "
                    "and `finally` blocks would have done is left to you"
                )
            if step.status != "succeeded":
                steps.extend(step.children)
        return ""

    @property
    def is_parked_by_exception(self) -> bool:
        """True if an exception has parked the run, because its flow has `on_error="park"`."""
        return any(parse_reason(step.reason).subkind == "parked_by_exception" for step in self.steps)

    @property
    def signal_warning(self) -> str:
        """A description of the contested signal and of the unread ones, or "" if there are none."""
        warnings = [contested_signal_warning(self.contested_signal)] if self.contested_signal else []
        names = (
            name if count == 1 else f"{name} ({count} times)" for name, count in Counter(self.unread_signals).items()
        )
        if self.unread_signals:
            warnings.append(f"run {self.run_id} finished with unread signals: {', '.join(names)}")
        return "; ".join(warnings)

    def condition_of(self, step: StepView) -> str:
        """Return the display status of a step. In an interrupted run, no step is running."""
        return INTERRUPTED if self.is_interrupted and step.status in ("running", "cancelling") else step.status

    def label_of(self, step: StepView) -> str:
        """Return the status of a step to show to a user: `parked` if it parks the run, or else its condition."""
        return PARKED if step.parks_run else self.condition_of(step)


MAX_AWAITED_RUNS: Final = 1000
"""The number of ids in one call of `Client.wait_many`."""


@frozen
class RunOutcome:
    """A run that `Client.wait_many` has waited for.

    Attributes:
        is_finished: True if the run has finished or does not exist. Otherwise it may have log lines.
        has_outputs: True if the run has succeeded, and the other fields describe it. False if it takes `Client.get` to
            learn more: the run has not succeeded, its outputs are large, or there may be a warning about its signals.
        outputs: The outputs in stored form, with their type hints.
        flow_base: As in `RunView`.
        may_have_pickles: True if the flow may return pickled values.
        is_log_empty: As in `RunView`.
        status: The final status, `unknown` if there is no such run, or empty if it has not finished.
    """

    run_id: str
    is_finished: bool = True
    has_outputs: bool = False
    outputs: Any = None
    flow_base: str = ""
    may_have_pickles: bool = False
    is_log_empty: bool = False
    status: str = ""


@frozen
class ArtifactView:
    """A file that a step stored.

    Attributes:
        path: The path of the step.
        name: The file's path where the step ran.
        sha256: The content hash, for `Client.file`.
        mode: The permission bits, or None for the default.
        withheld: For a final file that cannot be downloaded, the reason.
    """

    path: str
    name: str
    size: int
    sha256: str
    mode: int | None = None
    withheld: str = ""


@frozen
class InboxItem:
    """A step, run, schedule, trigger, app or cluster that is waiting for a user.

    Attributes:
        run_id: The id of the run, or "" for a schedule, a trigger, an app or the cluster.
        name: The name of the flow or the app.
        path: The path of the step, the name of the schedule, trigger or app, or "" for a whole run.
        kind: For a step, `approval`, `doubt` (uncertain), `parked` (out of retries), `unplaceable` (no member can run
            it) or, if webhooks are enabled or the signal may have been lost, `signal`. For a run, `paused`,
            `store_full`, or `quarantined` after an internal error. `schedule` and `trigger` were paused by a restore
            or a forced failover. In the run of an app, a step may also have `no_worker`, or be `unreplayable` by its
            release. Both continue by themselves when a suitable worker connects.
            An app has `blocked_slots` if its tasks all wait for other runs, and `refused_rows` in its outbox.
            It has `no_release` while only a candidate or a withdrawn release has workers.
            A flow has an `invalid_schedule` if its current version cannot serve one that a program has created.
            The cluster has an `upgrade` until `graft member finalize-upgrade`, once all its members are upgraded.
            `reassigned_key` is a notice that a map ran again with other items under the same idempotency keys.
            An `exception` has parked a flow with `on_error="park"`. A run is `late` from its deadline until it ends.
            A `failed_alias` is a failed run that blocks its alias, and `unread` lists messages that no run has read.
        ask: The prompt, or the reason for waiting.
        fields: The type of each field of an approval form, by name.
        by: The users and roles that may respond.
        address: For a signal, the webhook URL to POST to, if webhooks are enabled.
        lost_signal: The name of the awaited signal, if a restore or a forced failover may have lost it.
        returns: For an uncertain step, the type of the result to supply (`any` if unknown), or "" if none is expected.
        parks_run: True if the code cannot continue the step, which parks its run. That holds for every `unreplayable`
            step, and for a `parked` one that is the function of an async flow, which cannot be resolved.
        has_conversation: For an approval, True if the flow that asks for it has run an agent.
        is_notice: True if the run does not wait for the item, and may have ended. `Client.dismiss` clears it.
        problems_digest: For a notice, that of its run, to pass to `Client.dismiss`.
        message_path: For an `exception`, the step whose message `Client.reject` can reject, if there is one.
            A finished step that may have taken effect has the kind `possible_effect` if it is `once`, and
            `not_undone` if it has an undo. It has `unused_result` if it took effect, but its flow lacks the result.
    """

    run_id: str
    name: str
    path: str
    kind: str
    ask: str
    since: int
    until: int | None = None
    fields: Mapping[str, str] = field(factory=dict, hash=False)
    by: tuple[str, ...] = ()
    address: str = ""
    lost_signal: str = ""
    returns: str = ""
    parks_run: bool = False
    has_conversation: bool = False
    is_notice: bool = False
    message_path: str = ""
    problems_digest: str = ""


@frozen
class EventView:
    """An entry in a run's history.

    Attributes:
        seq: A cursor that increases within the run. Pass it as `after` to continue from this event.
        path: The path of the step, or "" for the run itself.
        what: The new status or the kind of event, such as `succeeded`.
    """

    seq: int
    run_id: str
    at: int
    path: str
    what: str
    reason: str
    attempt: int


@frozen
class ItemsSucceeded(EventView):
    """A brief event: `path` and `others` are items of a large map that all succeeded on their first attempt."""

    others: tuple[str, ...] = ()


@frozen
class StepProgress:
    """The latest heartbeat of a running step, which is not persisted. `text` is "" if it carried no message."""

    path: str
    text: str
    at: int


@frozen
class Inputs:
    """The inputs of a step by key. `unknown` has the reason for each one that is missing from `values`."""

    values: dict[str, Any]
    unknown: dict[str, str]


NO_INPUTS: Final = Inputs({}, {})


@frozen
class MapView:
    """The number of items in a map, and their labels. `names` is empty for very large maps."""

    total: int
    names: tuple[str, ...] = ()


@frozen
class StepResult:
    """The inputs and the result of a step.

    Attributes:
        out: The result as JSON, or None if there is none.
        items: For a map, its items once they are known.
        why_ran: For a cached node, the reason for the cache miss.
        gave: The step's update to the flow's shared state, as JSON.
        dependencies: For a result that is in the cache, a digest of each file that it depends on, by `KIND:PATH`.
        note: For a step of an agent, its `graft.agent_step_records.Note` as JSON, or "".
    """

    status: str
    out: bytes | None
    items: MapView | None
    inputs: Inputs = NO_INPUTS
    why_ran: str = ""
    gave: bytes | None = None
    dependencies: Mapping[str, str] = field(factory=dict, hash=False)
    note: str = ""

    @property
    def map_total(self) -> int | None:
        """The number of items of a map, once it is known."""
        return None if self.items is None else self.items.total


def is_in_step(path: str, step: str) -> bool:
    """Return whether `path` is `step` or one of its descendants. The empty step is the whole run."""
    return step in ("", path) or path.startswith((f"{step}/", f"{step}["))
