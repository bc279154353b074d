"""Records for deployments and apps, with their schedules and triggers. Timestamps are Unix time in milliseconds."""

from __future__ import annotations

from typing import Any, Final

from attrs import field, frozen

from graft.api.runs import LOCAL
from graft.errors import RunConflict
from graft.plan import Plan
from graft.plan.deployment import KEEP_ALL, DeclaredSchedule, DeclaredTrigger, RunRetention, decode_schedule

MAX_VERSION_NUMBER: Final = 2**31 - 1
CANDIDATE_VERSION: Final = -1  # in place of a version's number: the flow as the candidate of its app has it

MAX_BACKFILL_BATCH = 1000  # scheduled times per request

UNSCHEDULABLE: Final = "unschedulable"
"""The verdict of `graft check --live` on a dynamic schedule that the code cannot serve. `run_id` is its name."""


@frozen
class FiringView:
    """How a trigger handled an event.

    Attributes:
        at: When, as Unix time in milliseconds.
        event: A delivery id, a file's path, or the id of the upstream run.
        outcome: `started`, `ignored` or `failed`; in `deliveries`, `rejected`, `duplicate` or `verified`.
        run_id: The run that started, if any.
        reason: Why none started.
        repeats: In `deliveries`, the number of earlier ones with the same event, outcome and reason.
    """

    at: int
    event: str
    outcome: str
    run_id: str
    reason: str
    repeats: int = 0


@frozen
class MatchedValueView:
    """A value of the `match` params of a trigger on several flows.

    Attributes:
        value: The params, as in `day=2026-03-01`.
        status: `waiting` for upstream runs, `pending` until its run starts, `running`, `done` or `failed`.
        waiting_for: The flows that have no success for it, or have an unfinished run.
        run_id: The run that has failed, or for `done` the latest one that the trigger has started, if any.
    """

    value: str
    status: str
    waiting_for: tuple[str, ...]
    run_id: str


@frozen
class TriggerView:
    """A trigger of a deployed flow.

    Attributes:
        name: Its name within the flow.
        kind: `webhook`, `file`, `flow`, or `join` for a flow trigger with `match`.
        description: The event that it waits for.
        url_path: For a webhook, the path on any member's web listener.
        problem: What currently keeps it from starting runs, if anything.
        pending: The number of finished upstream runs that it has yet to handle.
        firings: The latest events, newest first.
        member: For a webhook, the running member that reports the next two fields, if any. They cover only the
            deliveries that it has received since it started.
        rejected: The number of rejected deliveries.
        deliveries: The latest rejected deliveries, duplicates and URL checks, newest first. They are not in `firings`.
        waiting: For a file trigger, why the newest files have not started a run, such as a missing marker.
            For a join, that it is still reading the stored runs.
        values: For a join, the latest 100 values that are not done, and then the latest 20 that are.
    """

    name: str
    kind: str
    description: str
    url_path: str
    problem: str
    pending: int
    firings: tuple[FiringView, ...]
    member: str = ""
    rejected: int = 0
    deliveries: tuple[FiringView, ...] = ()
    waiting: str = ""
    values: tuple[MatchedValueView, ...] = ()


@frozen
class Deploy:
    """A version of a flow to deploy. `graft.api.deployed_flows.package_flow` builds one from a compiled flow.

    Attributes:
        plan: The compiled flow. Its name is the name of the deployment.
        base: The bundle, or the directory on the members, against which relative paths resolve. For the flow of an
            app, which only its workers can register, it is `app:NAME/RELEASE`.
        source: The flow file as `bundle:SHA256/PATH`, for display, or "".
    """

    plan: Plan
    base: str
    source: str = ""
    schedules: tuple[DeclaredSchedule, ...] = ()
    triggers: tuple[DeclaredTrigger, ...] = ()
    retention: RunRetention = KEEP_ALL


@frozen
class VersionView:
    """A deployed version.

    Attributes:
        number: Counts from 1 for each flow.
        replaced: The version that was current when this one was deployed, or 0. A rollback returns to it.
        note: Who deployed it and why, such as `by ann: fix the query`.
        base: Its bundle or directory, as in `Deploy`. Empty if the server is too old to report it.
    """

    number: int
    replaced: int
    deployed_at: int
    note: str
    plan_hash: str
    base: str = ""


@frozen
class DeploymentSummary:
    """A deployed flow.

    Attributes:
        version: The number of the current version.
        activated_at: When that version was deployed or rolled back to. `note` has the user and the reason.
        schedule_count: The declared schedules. In a list of flows, it includes those that programs have created.
        app: The app that the flow belongs to, if any. `release` is the release that registered this version.
    """

    name: str
    doc: str
    version: int
    activated_at: int
    note: str
    schedule_count: int
    trigger_count: int
    app: str = ""
    release: str = ""


@frozen
class DeploymentView:
    """A deployed flow with the content of one version.

    Attributes:
        versions: The stored versions, newest first.
        number: The version that `content` belongs to.
        triggers: The status of the current version's triggers.
    """

    summary: DeploymentSummary
    versions: tuple[VersionView, ...]
    number: int
    content: Deploy
    triggers: tuple[TriggerView, ...] = ()

    @property
    def has_webhooks(self) -> bool:
        return any(trigger.kind == "webhook" for trigger in self.triggers)

    @property
    def predecessor(self) -> int:
        """The version that `number` replaced, or 0 if it is not stored."""
        replaced = {version.number: version.replaced for version in self.versions}
        return replaced[self.number] if replaced[self.number] in replaced else 0

    def rollback_target(self) -> int:
        """Return `predecessor`, or raise RunConflict if there is none."""
        if not self.predecessor:
            name = self.summary.name
            message = f"version {self.number} of {name} has no stored predecessor to roll back to"
            raise RunConflict(message, hint=f"`graft flows show {name}` lists the versions")
        return self.predecessor


@frozen
class MomentView:
    """The outcome of one scheduled time.

    Attributes:
        at: The scheduled time, as Unix time in milliseconds.
        run_id: The run that was started, or "" if none was. `why` has the explanation.
        missed: The number of scheduled times that were skipped along with it. `missed_before` never includes itself.
    """

    at: int
    run_id: str = ""
    why: str = ""
    missed: int = 0
    missed_before: int = 0


@frozen
class ScheduleView:
    """A schedule and its recent history.

    Attributes:
        cron: A cron expression in the time zone `tz`. An interval schedule has `every_ms` instead.
        paused: Who paused it and why, or "" if it is active.
        next_at: The next scheduled time, or None while it is paused or has a `problem`, which says why it cannot start.
        past: The most recent scheduled times, oldest first.
        due_at: The oldest scheduled time that has not been handled. It is in the past if the schedule is late.
        description: The cron expression in words.
        has_scheduler: False if no process would start its runs. A cluster always has one.
        flow_path: For a flow without `name`, the path that tells it from others with the same default name.
        is_dynamic: True if a program has created it, instead of the flow declaring it.
        app: The app of its flow, if any.
        params: The params that it passes at its next time. `App.schedules` has them as given, with any expressions.
        rule: Its encoded declaration, for Graft's own use.
        waiting_runs: The number of its runs that wait for an earlier one, a slot or a worker.
        tenant: The tenant of its runs, if any.
    """

    name: str
    flow: str
    cron: str
    tz: str
    every_ms: int
    overlap: str
    catch_up: str
    jitter_ms: int
    paused: str
    next_at: int | None
    past: tuple[MomentView, ...]
    due_at: int | None = None
    description: str = ""
    has_scheduler: bool = field(default=True, eq=False, metadata=LOCAL)
    flow_path: str = ""
    is_dynamic: bool = False
    app: str = ""
    params: dict[str, Any] = field(factory=dict, eq=False)
    rule: str = field(default="", repr=False)
    problem: str = ""
    tenant: str = ""
    waiting_runs: int = 0

    @property
    def local_name(self) -> str:
        """Its name within the flow, which is the part of `name` after `FLOW:`."""
        return self.name.partition(":")[2]


@frozen
class ScheduleQuery:
    """A selection of schedules. Empty fields select all.

    Attributes:
        name: The exact name.
        search: Words that must each occur in the name, the tenant or the params, in any case.
        after: The name after which the page begins.
        limit: The size of the page.
        by_urgency: Instead of a page, select for each flow the `limit` schedules that are due first, and as many of
            those whose latest time started no run.
        tenant: The exact tenant.
        state: `paused`, or `broken` for those that the current version of their flow cannot serve.
        is_declared: Omit those that programs have created.
        broken_by: Only those that this version of their flow could not serve, although the current one can.
        is_brief: Return only `name`, `flow` and `paused`, which is much faster.
    """

    name: str = ""
    search: str = ""
    after: str = ""
    limit: int = 0
    by_urgency: bool = False
    tenant: str = ""
    state: str = ""
    is_declared: bool = False
    broken_by: int = 0
    is_brief: bool = False

    def admits(self, view: ScheduleView) -> bool:
        """Apply the filters that a member of the previous release ignores. A brief view is from a later one."""
        if not view.rule:
            return True
        has_state = {"paused": view.paused, "broken": view.problem}.get(self.state, True)
        has_tenant = self.tenant in ("", decode_schedule(view.rule.encode()).tenant)
        return bool(has_state) and has_tenant and not (self.broken_by or (self.is_declared and view.is_dynamic))


ALL_SCHEDULES: Final = ScheduleQuery()
DECLARED_SCHEDULES: Final = ScheduleQuery(is_declared=True)
URGENT_SCHEDULES: Final = ScheduleQuery(limit=100, by_urgency=True)


@frozen
class ReleaseView:
    """A release of an app.

    Attributes:
        registered_at: When its first worker connected, or None if only its runs name it.
        max_steps: The number of steps that its workers can run at once, apart from flow functions. It is 0 if the
            release has no worker.
        running_steps: The number of such steps that they are running.
        live_runs: The number of unfinished runs that belong to it.
        parked_runs: How many of those it cannot continue. They are retried when another release connects.
        steps_without_worker: The number of steps of its runs that wait for a worker to connect.
        queues_without_worker: The queues of those steps. The default one is listed only if the release has workers.
        percent: The share of the new runs that it gets. That of a candidate is 0 while it has no worker.
        is_withdrawn: True if it was rolled back or abandoned, so that it gets no new or moved runs.
        finished_runs: How often a run has ended on it. A retried run counts again.
        failed_runs: How many of those have failed or timed out.
    """

    release: str
    registered_at: int | None
    max_steps: int
    running_steps: int
    live_runs: int
    parked_runs: int
    steps_without_worker: int
    queues_without_worker: tuple[str, ...] = ()
    percent: int = 0
    is_withdrawn: bool = False
    finished_runs: int = 0
    failed_runs: int = 0


@frozen
class AppView:
    """An app, whose own processes run its flows.

    Attributes:
        releases: The current release, the candidate, and then the others, newest first.
        current: The release that gets the new runs, or "" if no worker has ever connected.
        current_since: When it became current.
        vacant_since: Since when it has had no worker, or None if it has one.
        candidate: The release that is being ramped, or "".
        waiting_release: A candidate or a withdrawn release, if only such releases have workers. No run starts until a
            user chooses it, or starts a worker of the current release.
    """

    name: str
    releases: tuple[ReleaseView, ...]
    current: str = ""
    current_since: int | None = None
    vacant_since: int | None = None
    candidate: str = ""
    waiting_release: str = ""

    @property
    def releases_in_use(self) -> list[ReleaseView]:
        """The releases that are current or the candidate, have a worker or have unfinished runs."""
        return [
            release
            for release in self.releases
            if release.release in (self.current, self.candidate) or release.max_steps or release.live_runs
        ]


@frozen
class WorkerView:
    """A process of an app that is connected to a member.

    Attributes:
        hostname: The name of its machine. This and `pid` are as the worker reports them.
        identity: The name in its certificate, or its user on a local socket.
        since: When it connected.
        max_steps: The number of steps that it can run at once, apart from flow functions.
        running: The number of its attempts, including those of flow functions.
        is_leaving: True if it takes no new steps, and is finishing those that it has.
        abandoned_threads: The number of functions that have outlived their attempts. Each occupies a slot.
        queues: The queues that it serves, or an empty tuple for all.
    """

    app: str
    release: str
    member: str
    hostname: str
    pid: int
    identity: str
    since: int
    max_steps: int
    running: int
    is_leaving: bool
    abandoned_threads: int = 0
    queues: tuple[str, ...] = ()
