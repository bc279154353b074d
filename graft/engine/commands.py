"""The commands in the replicated log, and their codec.

Each command carries its proposer's engine time and wall time (`now` and `wall`, in ms). The engine clamps both so that
they never decrease. A command is encoded as a msgpack array of version, tag and fields. Never reuse a tag, and add
fields only at the end, with a default.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, ClassVar, Final, NamedTuple, dataclass_transform

import msgspec
from msgspec.structs import astuple

from graft.engine.records import ANOMALY, NONE, ClusterConfig, config_from, error_from, run_key, value_key
from graft.errors import PlanError
from graft.ids import KeyParts, StepKey
from graft.plan import DeclaredPool, ErrorRecord, codec

# The base class of replicated commands. `graft.engine.commands` lists and encodes them.


@dataclass_transform(frozen_default=True)
class Command(msgspec.Struct, frozen=True, kw_only=True):
    tag: ClassVar[int]

    now: int = 0
    wall: int = 0


# The command that starts `anomaly` hooks, and its keys. See `graft.engine.hooks`.

UNASSESSED: Final = (b"unassessed:", b"unassessed;")
"""The range of the `keys` table that lists the finished runs awaiting their final report."""


class ReportAnomalies(Command):
    """Start a run's `anomaly` hook for each `(id, JSON record)` that was not reported before. Idempotent."""

    tag = 92
    run_no: int
    generation: int
    plan: str  # hash
    anomalies: tuple[tuple[int, bytes], ...]
    is_final: bool  # the run had finished when it was assessed


def unassessed_key(run: int) -> bytes:
    return UNASSESSED[0] + run_key(run)


def anomaly_key(run: int, anomaly_id: int) -> bytes:
    """Return the key of a reported anomaly in `values`, and of its deduplication marker in `keys`."""
    return value_key(run, anomaly_id >> 32, anomaly_id & NONE, ANOMALY)


# The commands that record which namespaces own a blob. See `graft.engine.driver.blob_owners`.


class ClaimBlobs(Command):
    """Write or renew timestamped rows of the `keys` table."""

    tag = 64
    claims: tuple[bytes, ...]


class ReleaseClaims(Command):
    """Delete claims, except those that were renewed since the wall time `before`."""

    tag = 65
    claims: tuple[bytes, ...]
    before: int


# The commands that change deployments.
#
# Each names the `Deployment.revision` that its proposer saw, so a delayed duplicate cannot undo a later change.


class DeployFlow(Command):
    """Add a version of a flow and activate it. The result is its number. See `DeployedVersion` for the fields."""

    tag = 32
    plan: str
    revision: int = 0
    base: str = ""
    source: str = ""
    schedules: tuple[bytes, ...] = ()
    triggers: tuple[bytes, ...] = ()
    retention: tuple[int, int] = (0, 0)
    why: str = ""


class ActivateVersion(Command):
    """Make a stored version of a flow the current one."""

    tag = 33
    flow: str
    revision: int
    number: int
    why: str = ""  # user and note


class RemoveDeployment(Command):
    """Remove a flow's versions, schedules and triggers. Its runs continue."""

    tag = 34
    flow: str
    revision: int


# The commands of `graft.engine.failover`.


class ForceFailover(Command):
    """Continue from a log whose tail was lost: end all incarnations, suspect all runs, pause schedules and triggers."""

    tag = 74
    is_restore: bool = False  # it is applied outside any log, so it need not follow older replay rules


class ClearRun(Command):
    """Record that none of a suspect run's remaining steps started before the forced failover. Idempotent."""

    tag = 75
    run: int
    why: str = ""  # user and note


class ResumeFirings(Command):
    """Resume the schedules and triggers that a forced failover paused. Idempotent."""

    tag = 76


FAILOVER_COMMANDS: Final = (ForceFailover, ClearRun, ResumeFirings)


# The command that `graft.engine.registries.receipts` applies.


class SaveReceipt(Command):
    """Claim an idempotency key, complete the claim with a `response`, or `release` it. Idempotent."""

    tag = 90
    key: str
    fingerprint: str
    request_id: str
    response: bytes = b""
    release: bool = False


# The command that tells the scheduler which members are standbys. See `graft.member.cluster.failover`.


class SetStandbys(Command):
    """Replace the set of standby members, which are assigned no steps. Running attempts continue."""

    tag = 70
    standbys: tuple[str, ...]


# The commands that `graft.engine.registries.tokens` applies.


class AddToken(Command):
    """Store the hash of an API token or a browser session, and delete expired ones. Idempotent."""

    tag = 44
    id: str
    user: str
    roles: tuple[str, ...]
    created_at: int
    expires_at: int
    created_by: str = ""
    is_session: bool = False
    parent: str = ""


class RevokeTokens(Command):
    """Delete tokens, and the sessions that were opened with them. Idempotent."""

    tag = 45
    token_ids: tuple[str, ...]


# The commands of `graft.engine.registries.triggers`.


class FireTrigger(Command):
    """Handle an event, unless it was handled before. Only the outcome `started` starts a run.

    `version` and `plan` identify the deployment under which the proposer evaluated the event.
    """

    tag = 60
    trigger: str  # `FLOW:NAME`
    version: int
    plan: str
    event: str  # its identity, or "" for a delivery that has none and starts no run
    label: str  # its name for users
    outcome: str
    reason: str = ""
    run_id: str = ""
    params: bytes = b"{}"
    key: str = ""  # as in `StartRun`
    audit: tuple[bytes, int] | None = None  # as in `StartRun`
    may_repeat: bool = False  # the event may have been handled before a forced failover


class ReportTrigger(Command):
    """Set or clear the problem that keeps a trigger from starting runs."""

    tag = 61
    trigger: str
    problem: str


class UpdateReceipts(Command):
    """Delete event receipts, or with `renew`, restart their lifetime."""

    tag = 62
    receipts: tuple[bytes, ...]  # keys
    renew: bool


TRIGGER_COMMANDS: Final = (FireTrigger, ReportTrigger, UpdateReceipts)


# Commands of ranking, the audit chains and quotas.


class AnnounceLeader(Command):
    """Record which member leads, so that steps can prefer its region. Sent only if members have regions."""

    tag = 85
    member: str


class AppendAudit(Command):
    """Append records to an audit chain, which retains `capacity` entries. Idempotent by `sender` and `batch`."""

    tag = 80
    chain: str
    records: tuple[bytes, ...]  # JSON objects
    capacity: int
    sender: str  # a random id of the process
    batch: int  # increases with each of the sender's commands


class SetQuota(Command):
    """Set a namespace's quotas, or clear them if both are 0. Idempotent."""

    tag = 81
    name: str
    max_active_runs: int = 0
    max_stored_bytes: int = 0
    is_full: bool = False


# The commands in the replicated log, and their codec.

VERSION: Final = 1
RULES: Final = 9
"""The latest version of the replay rules. A registration activates it, so older logs replay unchanged.

2: The time between generations counts as a pause.
3: Priorities and fair queueing replace FIFO. A scope's error excludes contained failures. A manual retry renews the
timeouts of reopened scopes.
4: A step that adds too many nodes fails normally and does not update the shared state.
5: A step hands its concurrency key to a copy of its node that it added.
6: `catch` and `on_failure` apply in `finally`. Parked steps are exempt from `total_timeout`. Later iterations keep
their `queue_timeout`. A timeout that starts during a pause is not extended by it. Gateway errors are uncertain. Engine
errors name their step.
7: Wide maps create items in batches and count plain successes. A `queue_timeout` error names its cause. A scope that
lost a race competes again after a retry. `cancel_running` names the newer run.
8: Overdue timers fire before an answer is accepted. Retries and upgrades drop stale early answers. An upgrade renews
wait timeouts. Reused results are not undone. Only pure steps are cached under a sub-flow's undo. A lost `once` attempt
must be confirmed stopped. A request confirmed with 303 had its effect and is not retried.
9: A preempted job restarts unless the flow handles that. An unstarted job had no effect. Schedules inherit pauses.
An idempotency key is added once among the descendants of a step. A flow that a forced failover paused stays paused.
"""

FAIR_RULES: Final = 3
_RULES_SINCE: Final = {0: 2, 3: FAIR_RULES, 5: 4, 6: 5, 7: 6, 8: 7, 11: 8, 12: RULES}  # by cluster version


def rules_for(version: int) -> int:
    """Return the latest replay rules that a cluster version supports."""
    return max(rules for since, rules in _RULES_SINCE.items() if since <= version)


class RegisterPlan(Command):
    """Store a plan. Idempotent.

    `retention` sets the flow's `RunRetention`. `(0, 0)` restores the default, and None leaves it unchanged.
    """

    tag = 1
    plan: bytes  # canonical JSON
    retention: tuple[int, int] | None = None


class StartRun(Command):
    """Start a run, or return the existing run with this id.

    `given` holds reused results of root nodes, and `given_items` those of their items, as JSON tables by `each_key`.
    `excluded` lists root nodes to skip. `decided` holds initial decisions that depend only on the params. For `leader`,
    see `Run.home`.
    """

    tag = 2
    run_id: str
    plan: str  # hash of a registered plan
    params: bytes  # JSON table
    base: str = ""
    given: tuple[tuple[int, bytes], ...] = ()
    excluded: tuple[int, ...] = ()
    given_items: tuple[tuple[int, bytes], ...] = ()
    key: str = ""  # the evaluated `concurrency.key`
    schedule: str = ""  # the schedule that started it; the next field is the scheduled time (Unix ms)
    moment: int = 0
    no_cache: bool = False  # ignore cached results
    decided: tuple[Decision, ...] = ()
    leader: str = ""
    backfill: int = 0  # if set, it queues until fewer than this many backfill runs of its schedule are active
    started_by: str = ""
    audit: tuple[bytes, int] | None = None  # a record to append if the run is created, and the chain's capacity


class RegisterMember(Command):
    """Register a member's incarnation or update its capacity. Attempts of earlier incarnations are lost.

    Idempotent. Rejected if the incarnation was superseded or declared down; the process must then draw a new one.
    """

    tag = 3
    member: str
    incarnation: int
    slots: tuple[tuple[str, int], ...]
    address: str = ""  # "host:port" for peers and clients
    labels: tuple[tuple[str, str], ...] = ()  # matched by `runs_on`
    node_types: tuple[str, ...] = ()  # supported node kinds; empty means all built-in ones
    zone: str = ""
    version: int = 0  # compared with `ClusterConfig.min_version`
    rules: int = 0
    resources: tuple[tuple[str, int], ...] = ()  # machine capacity (`graft.plan.quantities`)
    origin: str = ""  # `DIRECTORY:TAG`: identifies its data directory and its processes (`graft.engine.uncertainty`)
    executors: tuple[str, ...] = ()  # see `Member.executors`
    region: str = ""
    hourly_cost: int = 0  # in millionths
    leader_region: str = ""  # the region in which this member wants the leader
    host_failure: str = ""  # why it cannot run steps


class AttemptSettled(Command):
    """Record the outcome of an attempt.

    `jitter` is a random u32 for the backoff. `value` and the `state` update are JSON. With a `cache_key`, the result is
    cached and attributed to the step at `path`.
    """

    tag = 4
    run: int
    scope: int
    ordinal: int
    token: int
    status: str  # an `OutcomeStatus`, or PARTLY_UNDONE or DETACHED (from cluster version 11)
    jitter: int = 0
    value: bytes | None = None
    error: ErrorRecord | None = None
    retry_after_ms: int | None = None
    state: bytes | None = None
    cache_key: KeyParts = ()
    path: str = ""
    reason: str = ""  # set if it succeeded without running
    artifacts: bytes | None = None  # JSON list
    adds: bytes | None = None  # encoded plan (`graft.plan.added_nodes`)
    cost: float | None = None  # of an external job, so never set before cluster version 11
    dependencies: KeyParts = ()  # of the result to cache: see `CachedResult`
    key_digest: int = 0  # of the key and dependencies of the result, if it is cached or came from the cache


class Decision(msgspec.Struct, frozen=True, array_like=True):
    """The result of evaluating the expressions of a step, or of a scope if `ordinal` is NONE.

    The fields in use depend on the kind of decision::

        go, skip                  none but `reason`
        fail                      error
        value, params, outputs    data (JSON)
        sleep, until              number (duration in ms, or Unix ms)
        wait                      data (the question as JSON), reason (its summary)
        items                     data (JSON), number (item count), given (reused results)
        done, again               error, if the loop has no iterations left

    For a loop, `number` is the iteration count. `priority` and the concurrency `key` apply to steps that proceed.
    """

    scope: int
    ordinal: int
    kind: str
    data: bytes | None = None
    number: int = 0
    reason: str = ""
    error: ErrorRecord | None = None
    given: tuple[tuple[int, bytes], ...] = ()
    priority: int = 0
    key: str = ""


class Decided(Command):
    """Record evaluated expressions, unless the run's generation has changed."""

    tag = 5
    run: int
    generation: int
    decisions: tuple[Decision, ...]


class TimersDue(Command):
    """Fire every timer that is due at `now` or `wall`."""

    tag = 6


class CancelRun(Command):
    """Cancel a run (scope NONE) or one of its steps.

    A nonzero `generation` must match the run's, so that a duplicate cannot cancel a later generation.
    """

    tag = 7
    run: int
    scope: int
    ordinal: int
    reason: str = "cancelled by a person"
    generation: int = 0


class PauseRun(Command):
    """Stop starting steps in a run and suspend its engine-time deadlines. Running attempts continue.

    `since` backdates the pause (Unix ms). For a manual pause, `why` records the user and their note.
    """

    tag = 8
    run: int
    reason: str
    since: int = 0
    why: str = ""


class UnpauseRun(Command):
    """Resume a paused run and extend its deadlines by the length of the pause.

    `paused_at` identifies the pause, so that a duplicate cannot end a later one.
    """

    tag = 9
    run: int
    paused_at: int = -1  # `Run.paused_at`, or -1 for any pause
    why: str = ""  # user and note


class RetryRun(Command):
    """Start the next generation of a finished run, or reset the retry budget of parked steps.

    `scope` and `ordinal` name a step to rerun with its dependents; NONE reruns whatever did not succeed. For
    `generation`, see `CancelRun`. `why` records the user and their note.
    """

    tag = 10
    run: int
    scope: int
    ordinal: int
    generation: int = 0
    why: str = ""
    undo_inputs: bytes = b""  # replaces the run's `UNDO_INPUTS` unless empty


class MemberDown(Command):
    """End an incarnation whose lease expired: free its slots and settle its attempts as lost.

    Rejected unless `incarnation` is live.
    """

    tag = 11
    member: str
    incarnation: int


class ConfirmStopped(Command):
    """Confirm that all attempts of an earlier incarnation have stopped. Idempotent."""

    tag = 28
    incarnation: int


class DrainMember(Command):
    """Stop or resume placing steps on a member. Running attempts continue.

    A process that is shutting down passes its live `incarnation`, and the drain ends with it. An operator passes 0, and
    the drain lasts until it is lifted.
    """

    tag = 12
    member: str
    draining: bool
    incarnation: int = 0


class ForgetMember(Command):
    """Delete a removed member's record and settle its attempts as lost."""

    tag = 13
    member: str


class SetClusterConfig(Command):
    """Replace the cluster-wide limits, defaults and pools."""

    tag = 14
    config: ClusterConfig
    pools: tuple[DeclaredPool, ...] = ()  # flows refer to these as `cluster.NAME`


class SetClockOffset(Command):
    """Record a system clock jump: users now see `wall + offset` (ms). Sleeps are unaffected."""

    tag = 15
    offset: int


class RemoveRuns(Command):
    """Remove finished runs and free their ids. `SweepRun` deletes their remaining rows.

    `runs` holds `(number, generation)` pairs, so a run that was retried meanwhile is skipped. The result lists the runs
    that this command removed.
    """

    tag = 16
    runs: tuple[tuple[int, int], ...]


class SweepRun(Command):
    """Delete up to `limit` rows of a removed run. The result is True if none remain."""

    tag = 17
    run: int
    limit: int


class DropPlans(Command):
    """Delete unused plans, pools and retention settings.

    The proposer checked all runs before `next_run`. Rejected if a run has started since, because it may use them.
    """

    tag = 18
    plans: tuple[str, ...]  # hashes
    next_run: int
    unused_pools: tuple[str, ...] = ()  # full names
    unused_flows: tuple[str, ...] = ()


class ResolveStep(Command):
    """Record whether an uncertain or parked step had its effect.

    If so, the step succeeds with `value` (JSON). Otherwise it runs again with a new retry budget.
    """

    tag = 19
    run: int
    scope: int
    ordinal: int
    did: bool
    value: bytes | None = None
    why: str = ""  # user and note


class AnswerWait(Command):
    """Deliver an approval to a step, or a signal to its longest waiter.

    An early answer is buffered, and a duplicate `id` is ignored. `value` is the JSON result; None rejects the approval
    and fails the step.
    """

    tag = 20
    run: int
    id: str
    scope: int
    ordinal: int
    signal: str = ""
    value: bytes | None = None
    generation: int = 0
    why: str = ""  # user and note


class SetSchedules(Command):
    """Replace a flow's schedules. A changed schedule restarts from the current time."""

    tag = 21
    plan: str  # hash of the registered plan to run
    base: str
    schedules: tuple[bytes, ...]  # encoded `DeclaredSchedule`s


class RemoveSchedules(Command):
    """Remove schedules. Their runs continue."""

    tag = 22
    schedules: tuple[str, ...]  # names


class PauseSchedule(Command):
    """Pause or resume a schedule. Runs missed while paused are not backfilled."""

    tag = 23
    schedule: str
    paused: bool
    why: str = ""  # user and note


class FireSchedule(Command):
    """Start the run for a scheduled time, if the schedule allows it. Each time is accepted once.

    Without a `run_id`, nothing starts and `why` gives the reason. `missed` counts skipped times. `waits` marks a
    backfill run, which is queued regardless of `overlap`.
    """

    tag = 24
    schedule: str
    moment: int  # ms since the Unix epoch
    plan: str  # the schedule's plan, as seen by the proposer
    run_id: str = ""
    params: bytes = b"{}"
    key: str = ""  # as in `StartRun`
    missed: int = 0
    waits: bool = False
    why: str = ""


class ForgetResults(Command):
    """Delete cached results. The result is the number deleted.

    `results` holds `(key, creation time)` pairs, so an entry that was renewed meanwhile is skipped.
    """

    tag = 25
    results: tuple[tuple[bytes, int], ...]


class AddLogChunks(Command):
    """Record archived step logs. `chunks` holds at most one `(run id, run number, JSON record)` per run."""

    tag = 31
    chunks: tuple[tuple[str, int, bytes], ...]


class UpgradeRun(Command):
    """Move a run to another plan as its next generation. Unchanged steps continue.

    Nodes keep their ordinals in `plan` (`graft.plan.migration`). `again` lists new or changed nodes, and `inside` the
    nodes that contain changes, as `(block, ordinal)`. They rerun with their dependents. If attempts must stop first,
    the run is paused, the result is False, and the command must be sent again. `params` is a JSON table. An empty
    `base` keeps the current one.
    """

    tag = 26
    run: int
    plan: str  # hash of a registered plan
    generation: int  # the generation to upgrade
    params: bytes
    again: tuple[tuple[int, int], ...] = ()
    inside: tuple[tuple[int, int], ...] = ()
    base: str = ""
    why: str = ""  # user and note
    undo_inputs: bytes = b""  # replaces the run's `UNDO_INPUTS` unless empty


class AttemptId(NamedTuple):
    """A step's key and the fencing token of one of its attempts."""

    run: int
    scope: int
    ordinal: int
    token: int


class Success(NamedTuple):
    """The compact form of a successful `AttemptSettled` that carries only a value."""

    run: int
    scope: int
    ordinal: int
    token: int
    value: bytes | None

    @property
    def key(self) -> StepKey:
        return self.run, self.scope, self.ordinal

    @property
    def id(self) -> AttemptId:
        return AttemptId(*self.key, self.token)


class SucceedAttempts(Command):
    """Record several successes in one entry, each equivalent to an `AttemptSettled`.

    The result lists the `AttemptId` of each rejected one.
    """

    tag = 27
    successes: tuple[Success, ...]


class JobReport(NamedTuple):
    """An update of a `JobRecord`. A `doubt` says what the executor cannot confirm, and makes the step uncertain."""

    key: str
    token: int
    status: str = ""
    is_staged: bool = False
    is_local: bool = False
    doubt: str = ""


class ReportJobs(Command):
    """Record the status of external jobs. Reports with a stale token are ignored."""

    tag = 29
    reports: tuple[JobReport, ...]


class ForgetJobs(Command):
    """Delete the records of settled jobs that were removed from their executor. Idempotent."""

    tag = 30
    jobs: tuple[str, ...]  # keys


def as_settled(success: Success, now: int = 0, wall: int = 0) -> AttemptSettled:
    return AttemptSettled(*success.id, "succeeded", value=success.value, now=now, wall=wall)


COMMANDS: Final[tuple[type[Command], ...]] = (
    RegisterPlan,
    StartRun,
    RegisterMember,
    AttemptSettled,
    Decided,
    TimersDue,
    CancelRun,
    PauseRun,
    UnpauseRun,
    RetryRun,
    MemberDown,
    DrainMember,
    SetStandbys,
    ForgetMember,
    SetClusterConfig,
    SetClockOffset,
    RemoveRuns,
    SweepRun,
    DropPlans,
    ResolveStep,
    AnswerWait,
    SetSchedules,
    RemoveSchedules,
    PauseSchedule,
    FireSchedule,
    ForgetResults,
    UpgradeRun,
    SucceedAttempts,
    ConfirmStopped,
    SaveReceipt,
    ReportJobs,
    *(ForgetJobs, AddLogChunks, AnnounceLeader, ReportAnomalies),
    *(DeployFlow, ActivateVersion, RemoveDeployment),
    *(AddToken, RevokeTokens, AppendAudit, SetQuota, ClaimBlobs, ReleaseClaims),
    *TRIGGER_COMMANDS,
    *FAILOVER_COMMANDS,
)
CLUSTER_VERSION: Final = 12
"""The latest cluster version that this release supports (`graft.raft.membership.versions`)."""

SINCE: Final[dict[type[Command], int]] = {
    SetClockOffset: 2,
    RemoveRuns: 2,
    SweepRun: 2,
    DropPlans: 2,
    ResolveStep: 3,
    AnswerWait: 3,
    SetSchedules: 4,
    RemoveSchedules: 4,
    PauseSchedule: 4,
    FireSchedule: 4,
    ForgetResults: 4,
    UpgradeRun: 5,
    SucceedAttempts: 9,
    ConfirmStopped: 11,
    SetStandbys: 11,
    SaveReceipt: 11,
    **dict.fromkeys((ReportJobs, ForgetJobs, AnnounceLeader), 11),
    **dict.fromkeys((AddToken, RevokeTokens, AppendAudit, SetQuota, ClaimBlobs, ReleaseClaims), 11),
    **dict.fromkeys((AddLogChunks, ReportAnomalies), 11),
    **dict.fromkeys((*TRIGGER_COMMANDS, *FAILOVER_COMMANDS), 11),
    **dict.fromkeys((DeployFlow, ActivateVersion, RemoveDeployment), 11),
}
"""The cluster version that introduced each command, if later than 1."""

# The cluster versions that introduced individual fields.
WHY_SINCE: Final = 3
RETENTION_SINCE: Final = 4
RESOURCES_SINCE: Final = 5
DECIDED_SINCE: Final = 6
LEADER_SINCE: Final = 10
BACKFILL_SINCE: Final = 11
REGIONS_SINCE: Final = 11
HOST_FAILURE_SINCE: Final = 12
CACHE_DEPENDENCIES_SINCE: Final = 12
FIELDS_SINCE: Final = 3
_NEW_FIELDS: Final = {
    "given_items": FIELDS_SINCE,
    "pools": FIELDS_SINCE,
    "unused_pools": FIELDS_SINCE,
    "schedule": 4,
    "state": 4,
    "no_cache": 4,
    "cache_key": 4,
    "artifacts": 4,
    "adds": 4,
    "retention": RETENTION_SINCE,
    "unused_flows": RETENTION_SINCE,
    "resources": RESOURCES_SINCE,
    "decided": DECIDED_SINCE,
    "leader": LEADER_SINCE,
    "backfill": BACKFILL_SINCE,
    "undo_inputs": 11,
    **dict.fromkeys(("dependencies", "key_digest"), CACHE_DEPENDENCIES_SINCE),
    "host_failure": HOST_FAILURE_SINCE,
    **dict.fromkeys(("started_by", "audit"), SINCE[AppendAudit]),
    "origin": SINCE[ConfirmStopped],
    "executors": SINCE[ReportJobs],
    **dict.fromkeys(("region", "hourly_cost", "leader_region"), REGIONS_SINCE),
}
"""The cluster version that added each field to an existing command. Older releases ignore such fields."""


def needed_version(command: Command) -> int:
    """Return the lowest cluster version that can apply `command`."""
    since = max(SINCE.get(type(command), 1), WHY_SINCE if getattr(command, "why", "") else 1)
    since = max((since, *(version for name, version in _NEW_FIELDS.items() if getattr(command, name, ()))))
    if isinstance(command, RegisterPlan):
        with suppress(PlanError):  # the engine reports invalid plans
            since = max(since, codec.needed_version(codec.decode(command.plan)))
    return since


OUTCOMES_SINCE: Final = {"skipped": 2, "deferred": 4}
"""The cluster version that introduced each outcome. Older releases treat it as a failure."""

BY_TAG: Final = {command.tag: command for command in COMMANDS}
_names: Final[dict[type, tuple[str, ...]]] = {
    Decision: Decision.__struct_fields__,
    **{command: command.__struct_fields__[: -len(Command.__struct_fields__)] for command in COMMANDS},
}
"""The positional fields of each record."""
_encoder: Final = msgspec.msgpack.Encoder(
    enc_hook=lambda value: bytes(value)  # pragma: no cover - nothing else is in a command
)
_decode: Final = msgspec.msgpack.Decoder().decode


def encode_command(command: Command) -> bytes:
    *values, now, wall = astuple(command)
    return _encoder.encode((VERSION, command.tag, now, wall, *values))


def decode_command(data: bytes) -> Command:
    """Decode a command. Raises ValueError if it is malformed or has an unknown version or tag."""
    try:
        version, tag, *values = _decode(data)
        if version > VERSION or tag not in BY_TAG:
            raise ValueError(f"command version {version} tag {tag} is unknown to this version of Graft")
        cls = BY_TAG[tag]
        now, wall, *others = values
        return cls(*_restore_fields(cls, others), now=now, wall=wall)
    except (ValueError, TypeError, AttributeError, RecursionError) as error:  # AttributeError: malformed error record
        raise ValueError(f"not a command: {error}") from error


def _restore_fields(record: type, values: list[Any]) -> list[Any]:
    """Convert decoded values to their field types, dropping any that a newer release added."""
    del values[len(_names[record]) :]
    for index, restore in _restores[record]:
        if index < len(values):
            values[index] = restore(values[index])
    return values


def _pairs(value: Any) -> Any:
    return tuple(map(tuple, value))


def _decisions(value: Any) -> Any:
    return tuple(Decision(*_restore_fields(Decision, row)) for row in value)


_RESTORE: Final[dict[str, Callable[[Any], Any]]] = {
    "error": error_from,
    "config": config_from,
    **dict.fromkeys(("roles", "token_ids", "records", "claims", "standbys"), tuple),
    "pools": lambda value: tuple(DeclaredPool(**pool) for pool in value),
    **dict.fromkeys(("retention", "audit"), lambda value: None if value is None else tuple(value)),
    **dict.fromkeys(("decisions", "decided"), _decisions),
    **dict.fromkeys(("given", "given_items", "slots", "resources", "labels"), _pairs),
    "reports": lambda value: tuple(map(JobReport._make, value)),
    **dict.fromkeys(("executors", "jobs", "triggers", "receipts"), tuple),
    **dict.fromkeys(("runs", "cache_key", "dependencies", "results", "again", "inside", "chunks", "anomalies"), _pairs),
    "successes": lambda value: tuple(map(Success._make, value)),
    **dict.fromkeys(("excluded", "node_types", "plans", "schedules", "unused_flows", "unused_pools"), tuple),
}
"""Converters for the fields that msgpack does not round-trip."""
_restores: Final = {
    record: tuple((index, _RESTORE[name]) for index, name in enumerate(names) if name in _RESTORE)
    for record, names in _names.items()
}
