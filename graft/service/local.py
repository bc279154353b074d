"""The in-process implementation of the service protocol.

Every request ends up here, whether it comes from a command in this process or through a transport. Checks therefore
belong here or in `Runs`, never in an adapter or a front end.

Only a standalone member refuses to resume or retry a flow with tasks whose directory is missing. On a cluster, the
directory may exist only on the workers.
"""

from __future__ import annotations

import copy
import heapq
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, Self, assert_never

import trio
from attrs import evolve

from graft.api import operations
from graft.api.blob_fetch import Fetch, fetch_all, no_fetch
from graft.api.bundles import bundle_base, is_directory_base, reads_files
from graft.api.interaction import MAX_WAIT_SECONDS
from graft.api.protocol import OnMemberLost, ignore_lost
from graft.api.runs import MAX_AWAITED_RUNS
from graft.api.spilled_values import is_oversized, spill_start
from graft.api.starts import NONCE_BITS, Start, StartOutcome, check_carried_records
from graft.api.validation import (
    check_nodes,
    validate_alias,
    validate_base,
    validate_coalesce,
    validate_params,
    validate_run_id,
    validate_schedules,
)
from graft.engine.driver.blob_owners import not_owned
from graft.engine.driver.state.paths import split_item
from graft.errors import RunConflict, UsageError
from graft.ids import RUN_ID
from graft.namespaces import DEFAULT_NAMESPACE, unqualified, validate_namespace
from graft.plan.apps import split_app_base
from graft.plan.spilled import MAX_ENTRY_BYTES, spill
from graft.security.grants import are_within
from graft.security.roles import CALLERS, ROLES
from graft.service.attribution import format_deployment_note
from graft.service.bundles import Bundles, Replicate, no_replication
from graft.service.confinement import localize_stream
from graft.service.reader import StateReader
from graft.service.runs import Runs
from graft.statuses import FINAL
from graft.storage.blobs.buffers import open_blobs
from graft.usercode.environments.flow_base import code_bundle
from graft.worker.logs.archive import LogChunk, archived_lines, blob_hashes, decode_chunks
from graft.worker.logs.store import LogStore

if TYPE_CHECKING:
    from graft.api.access import IssuedToken, Receipt, TokenView
    from graft.api.bundle_contents import BundleContents, SentBundle
    from graft.api.deployments import Deploy, WorkerView
    from graft.api.inspection import LogQuery, LogSlice, RunCheck
    from graft.api.logs import LogLine
    from graft.api.membership import MemberCapacity
    from graft.api.operations import Operation
    from graft.api.resources import QuotaView
    from graft.api.runs import (
        ArtifactView,
        EventView,
        InboxItem,
        RunOutcome,
        RunSummary,
        RunView,
        StepProgress,
        StepResult,
    )
    from graft.plan import Plan
    from graft.plan.deployment import DeclaredSchedule, RunRetention
    from graft.service.tokens import TokenOperations
    from graft.service.triggers.firing import Firing
    from graft.service.triggers.webhooks import Delivery

MAX_MERGED_LOGS: Final = 256  # open files; with more steps, lines are sorted by time only within a batch
LOG_BATCH_LINES: Final = 512
LOG_POLL_BYTES: Final = 64 << 10  # per step, while following
LOG_POLL_SECONDS: Final = 0.05
LOG_POLL_BACKOFF: Final = 10  # sleep this many times as long as an empty poll took, since a run may have many files


class ReadBarrier(Protocol):
    """A function that waits until this member has applied every write that was acknowledged before the call."""

    async def __call__(self, *, lease: bool) -> None: ...


async def _no_barrier(*, lease: bool) -> None:
    """Do nothing, because a standalone member is always up to date."""


async def _next_batch(lines: Iterator[LogLine]) -> list[LogLine]:
    return await trio.to_thread.run_sync(lambda: list(islice(lines, LOG_BATCH_LINES)))


PlanCheck = Callable[["Plan", Path | str, str], Awaitable[None]]
"""A function of a plan, its base and the id of its run (or ""), which raises UsageError to reject the plan."""


async def _accept_any_plan(plan: Plan, base: Path | str, run_id: str) -> None:
    """Do nothing, because a local command has already checked its plan."""


def visible_inbox(items: Iterable[InboxItem], roles: frozenset[str]) -> Sequence[InboxItem]:
    """Hide webhook addresses, which are credentials, from callers who may not send signals."""
    may_signal = not roles.isdisjoint(CALLERS["AUTHORS"])
    return [item for item in items if may_signal or not item.address]


class LocalService(StateReader):
    """The `Service` of one member. The defaults suit a standalone member.

    Reads return what this member has applied. For a linearizable read, await `read_barrier` first.

    Args:
        runs: The member's runs.
        member: The name to attach to log lines.
        user: The caller's name, for the run history. See also `for_caller`.
        namespace: The namespace to which requests are confined.
        read_barrier: Brings this member up to date.
        fetch: Copies a stored file from another member.
        replicate: Copies stored files to a majority of the voters.
        check_plan: Rejects a plan that the cluster cannot run.
        watch_batch_seconds: How long `watch` collects events before it yields them.
    """

    is_remote = False

    def __init__(
        self,
        runs: Runs,
        *,
        member: str = "",
        user: str = "",
        namespace: str = DEFAULT_NAMESPACE,
        read_barrier: ReadBarrier = _no_barrier,
        fetch: Fetch = no_fetch,
        replicate: Replicate = no_replication,
        check_plan: PlanCheck = _accept_any_plan,
        watch_batch_seconds: float = 0.0,
    ) -> None:
        super().__init__(runs, lambda: runs.wall_time(), namespace)
        self._runs, self._member, self._fetch = runs, member, fetch
        self._user, self._roles = user, ROLES
        self._check_plan = check_plan
        self._watch_batch_seconds = watch_batch_seconds
        self.read_barrier = read_barrier
        self.bundles = Bundles(runs, fetch, replicate, partial(read_barrier, lease=False)).within(namespace)

    def for_caller(self, user: str, roles: frozenset[str], namespace: str = DEFAULT_NAMESPACE) -> Self:
        """Return a view of this service for an authenticated caller who has `roles` in `namespace`."""
        service = copy.copy(self)
        service._user, service._roles = user, roles
        service.namespace = validate_namespace(namespace)
        service.bundles = self.bundles.within(namespace)
        return service

    # Reads

    def runs_outside_apps(self) -> Sequence[RunSummary]:
        """List such unfinished runs of all namespaces under their stored names, for an owner that is about to exit."""
        return self._runs.live_runs(app="")

    def cursor_of(self, run_id: str) -> int:
        """Return the `scan` cursor that selects the runs older than `run_id`."""
        return self._runs.number_of(self._stored_run(run_id))

    async def stored_step(self, run_id: str, path: str) -> StepResult:
        """Like `step`, with references in place of spilled values, so that it fits in a response."""
        step = self._runs.step_result(self._stored_run(run_id), path)
        if step.out is None or len(step.out) <= MAX_ENTRY_BYTES or not self._runs.may_spill:
            return step
        return evolve(step, out=await trio.to_thread.run_sync(spill, step.out, self.bundles.store_value))  # of a map

    async def quota(self) -> QuotaView:
        return await self._runs.quotas.view(self.namespace)

    def check_storage_quota(self) -> None:
        """Raise RunConflict if the namespace may store nothing new."""
        self._runs.quotas.check_storage(self.namespace)

    async def capacities(self) -> Sequence[MemberCapacity]:
        return [self._runs.capacity]

    async def progress(self, run_id: str) -> Sequence[StepProgress]:
        return self._runs.progress(self._stored_run(run_id))

    async def workers(self) -> Sequence[WorkerView]:
        return self._runs.workers(self.namespace)

    async def _wait_until(self, run_id: str, topic: int, is_ready: Callable[[], bool], seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._runs.wait_announced(self._stored_run(run_id), topic, is_ready)

    async def _catch_up(self) -> None:
        await self.read_barrier(lease=False)

    async def inbox(self, run_id: str = "") -> Sequence[InboxItem]:
        items = visible_inbox(await super().inbox(run_id), self._roles)
        if run_id or self.namespace != DEFAULT_NAMESPACE:
            return items
        return [*self._runs.cluster_inbox(), *items]

    def watch(self, run_id: str, after: int = 0, *, brief: bool = False) -> AsyncGenerator[EventView]:
        events = self._runs.watch(
            self._stored_run(run_id), after, gather_seconds=self._watch_batch_seconds, brief=brief
        )
        return localize_stream(self.namespace, events)

    async def final_files(self, run_id: str, *, with_withheld: bool = False) -> Sequence[ArtifactView]:
        files = await self._runs.final_files(self._stored_run(run_id))
        return [file for file in files if with_withheld or not file.withheld]

    async def read_final_file(self, run_id: str, sha256: str, offset: int = 0) -> bytes:
        return await self._runs.read_final_file(self._stored_run(run_id), sha256, offset)

    async def file(self, sha256: str, offset: int = 0, *, fetch: bool = True) -> AsyncGenerator[bytes]:
        """Yield a stored file from `offset` on. With `fetch`, get it from another member if necessary."""
        if self._runs.blobs is None:
            raise UsageError("this member has no file storage")
        is_peer = "member" in self._roles and self.namespace == DEFAULT_NAMESPACE  # it replicates every file
        if not is_peer and await self.bundles.unowned([sha256]):
            raise not_owned(self.namespace, sha256)
        if fetch:
            await self._fetch(sha256)
        chunks = self._runs.blobs.read(sha256, offset)
        while chunk := await trio.to_thread.run_sync(next, chunks, b""):
            yield chunk

    def stored_run(self, run_id: str, around: str = "", *, brief: bool = False) -> RunView:
        view, stored_id = super().stored_run(run_id, around, brief=brief), self._stored_run(run_id)
        if view.status not in FINAL:
            return view
        return evolve(view, is_log_empty=self._runs.outcomes.is_log_empty(stored_id))

    async def wait_many(
        self, run_ids: Sequence[str], wait_seconds: float = 0.0, *, log_run_ids: Sequence[str] = ()
    ) -> Sequence[RunOutcome]:
        if (count := len(run_ids) + len(log_run_ids)) > MAX_AWAITED_RUNS:
            raise UsageError(f"cannot wait for {count} runs in one call", hint=f"pass at most {MAX_AWAITED_RUNS} ids")
        seconds = min(wait_seconds, MAX_WAIT_SECONDS) if wait_seconds > 0 else 0.0
        stored_ids = [self._stored(run_id) for run_id in run_ids]
        stored_log_ids = [self._stored(run_id) for run_id in log_run_ids]
        return self._local(await self._runs.outcomes.wait(stored_ids, stored_log_ids, seconds))

    async def logs(
        self, run_id: str, path: str | None = None, *, follow: bool = False, lost: OnMemberLost = ignore_lost
    ) -> AsyncGenerator[LogLine]:
        """Yield the lines of the attempts that ran on this member. A sole member adds those of former members."""
        run_id = self._stored_run(run_id)
        store = LogStore(self._runs.log_directory)
        lines = await self._archived(run_id, path, self._serves_logs_of)
        is_merged = not follow and (path is not None or len(store.paths(run_id)) <= MAX_MERGED_LOGS)
        if is_merged:
            lines = heapq.merge(lines, store.read(run_id, path))
        while batch := await _next_batch(lines):
            for line in batch:
                yield self._with_member(line)
        if is_merged:
            return
        follower = store.follow(run_id, path)
        while True:
            is_complete = not follow or self.is_finished(run_id)  # before the poll, so that no line is missed
            polled_at = trio.current_time()
            batch = await trio.to_thread.run_sync(lambda: follower.poll(LOG_POLL_BYTES) if follow else follower.poll())
            for line in batch:
                yield self._with_member(line)
            if not batch:
                if is_complete:
                    return
                await trio.sleep(max(LOG_POLL_SECONDS, LOG_POLL_BACKOFF * (trio.current_time() - polled_at)))

    async def archived_logs(
        self, run_id: str, path: str | None, except_members: Collection[str]
    ) -> AsyncGenerator[LogLine]:
        """Yield the archived lines of the members that a client cannot read from."""
        lines = await self._archived(self._stored_run(run_id), path, lambda member: member not in except_members)
        while batch := await _next_batch(lines):
            for line in batch:
                yield line

    async def _archived(self, run_id: str, path: str | None, selects: Callable[[str], bool]) -> Iterator[LogLine]:
        chunks = await self._archived_chunks(run_id, selects)
        return iter(()) if self._runs.blobs is None else archived_lines(chunks, self._runs.blobs, path)

    async def _archived_chunks(self, run_id: str, selects: Callable[[str], bool]) -> Sequence[LogChunk]:
        """Fetch the selected members' archived logs, except those in this member's files. Raises UnknownRun."""
        chunks, origin = decode_chunks(self._runs.log_chunks(run_id)), LogStore(self._runs.log_directory).origin()
        chunks = [chunk for chunk in chunks if chunk.origin != origin and selects(chunk.member)]
        if chunks and self._runs.blobs is not None:
            await fetch_all(self._runs.blobs, partial(self._fetch, seconds=0), blob_hashes(chunks))
        return chunks

    def _serves_logs_of(self, member: str) -> bool:
        return member == self._member or self._runs.is_standalone

    async def log_slices(self, query: LogQuery) -> Sequence[LogSlice]:
        """Return one slice, of the lines that `logs` or `archived_logs` would yield."""
        from graft.worker.logs.slices import read_slice

        query = evolve(query, run_id=self._stored_run(query.run_id))
        others, store = query.archived_except, LogStore(self._runs.log_directory)
        selects = (lambda member: member not in others) if others else self._serves_logs_of
        chunks = await self._archived_chunks(query.run_id, selects)
        return [await trio.to_thread.run_sync(read_slice, query, store, self._member, chunks, self._runs.blobs)]

    def _with_member(self, line: LogLine) -> LogLine:
        return evolve(line, member=self._member) if self._member and not line.member else line

    # Writes

    async def _current_runs(self) -> Runs:
        await self.read_barrier(lease=False)
        return self._runs

    def _confine(self, plan: Plan) -> Plan:
        return self._runs.confine(plan, self.namespace)

    def _new_run_id(self, run_id: str | None) -> str | None:
        """Validate and qualify the id that a caller chose, if any."""
        return self._stored(validate_run_id(unqualified(self._stored(run_id)))) if run_id else None

    async def _accept_base(self, base: Path | str) -> None:
        await self._runs.prepare_namespace(self.namespace)
        await self.bundles.ensure_durable(validate_base(str(base)))
        if pinned := code_bundle(str(base)):
            await self.bundles.ensure_durable(bundle_base(pinned))

    async def start_run(self, start: Start, plan_hash: str | None = None) -> str:
        """Validate and start a run. Pass `plan_hash`, if it is known, to avoid encoding the plan."""
        return (await self.submit_start(start, plan_hash)).run_id

    async def submit_start(self, start: Start, plan_hash: str | None = None) -> StartOutcome:
        """Start a run like `start_run`, and return what that has done."""
        run_id = self._new_run_id(start.run_id)
        plan = self._confine(start.plan)
        if plan is not start.plan:  # The namespace is part of the plan, and so of its hash.
            plan_hash = None
        check_nodes(start.plan, [*(split_item(path)[0] for path in start.given), *start.excluded])
        check_carried_records(start)
        named = frozenset(start.params)  # Validation adds the defaults, which a repeated start need not match.
        params = validate_params(plan, start.params)
        start = evolve(start, plan=plan, params=params, run_id=run_id, schedule=self._stored(start.schedule))
        if start.alias:
            start = evolve(start, alias=self._stored(validate_alias(start.alias)))
        if start.coalesce:
            validate_coalesce(start.coalesce)
            if start.alias or start.message is not None or start.schedule:
                raise UsageError("the `coalesce` key of a start excludes an `alias`, a `message` and a `schedule`")
        if not 0 <= start.nonce < 1 << NONCE_BITS:
            raise UsageError(f"the `nonce` of a start must be a natural number of at most {NONCE_BITS} bits")
        if start.token:
            if start.message is not None or not RUN_ID.fullmatch(start.token):
                raise UsageError("the `token` of a start must have the form of a run id, and excludes a `message`")
            start = evolve(start, token=self._stored(start.token))
        if start.alias and start.message is not None:
            await self._catch_up()  # The message goes straight to a run that this member believes to have the alias.

        # The log entry only refers to bundles and large values, so those are stored before it.
        await self._accept_base(start.base)
        if split_app_base(str(start.base)) is None:  # An app's flow uses none of the members' executors.
            await self._check_plan(start.plan, start.base, start.run_id or "")
        if self._runs.may_spill and is_oversized(start):
            start = await trio.to_thread.run_sync(spill_start, start, self.bundles.store_value)
        outcome = await self._runs.submit_start(start, plan_hash, by=self._user, named=named)
        return self._local(outcome)

    async def deliver_webhook(self, delivery: Delivery) -> Firing:
        """See `graft.service.triggers.webhooks.deliver`. Await `read_barrier` first."""
        return await self._runs.deliver_webhook(delivery)

    def refuse_webhook(self, flow: str, trigger: str, reason: str) -> None:
        self._runs.deliveries.refuse(f"{flow}:{trigger}", reason)

    def namespaces(self) -> set[str]:
        return self._runs.namespaces()

    async def send_values(self, directory: Path | dict[str, bytes]) -> None:
        await self.bundles.copy_values(open_blobs(directory))

    async def submit(self, operation: Operation) -> None:
        runs, user, roles = await self._current_runs(), self._user, self._roles
        operation = evolve(operation, run_id=self._stored_run(operation.run_id, operations.answer_id(operation)))
        match operation:
            case operations.Resume(run_id):
                self._check_flow_directory(run_id)
                await runs.resume(run_id, by=user)
            case operations.Redo():
                await runs.redo(operation, by=user, roles=roles)
            case operations.Retry(run_id, path, reason, force):
                self._check_flow_directory(run_id)
                await runs.retry(
                    run_id,
                    path,
                    reason,
                    force=force,
                    stale=operation.stale,
                    generation=operation.generation,
                    no_triggers=operation.no_triggers,
                    by=user,
                    roles=roles,
                )
            case operations.Upgrade(run_id, plan, base, keep, reason, data, path, force):
                plan = self._confine(plan)
                await self._accept_base(base)
                if split_app_base(base) is None:
                    await self._check_plan(plan, base, run_id)
                await runs.upgrade(
                    run_id,
                    plan,
                    base,
                    keep,
                    reason,
                    data=data,
                    path=path,
                    force=force,
                    stale=operation.stale,
                    no_triggers=operation.no_triggers,
                    by=user,
                    roles=roles,
                )
            case operations.Resolve(run_id, path, answer, result, reason):
                await runs.resolve(run_id, path, answer, result, reason, by=user)
            case operations.Approve(run_id, path, data, reason, id):
                await runs.approve(run_id, path, data, reason, id, by=user, roles=roles)
            case operations.Reject(run_id, path, reason, id, force):
                await runs.reject(run_id, path, reason, id, force=force, by=user, roles=roles)
            case operations.Signal(run_id, name, data, id):
                await runs.signal(run_id, name, data, id, by=user, changed_fields=operation.changed_fields)
            case operations.Request(run_id, name, data, id):
                await runs.request(run_id, name, data, id, by=user, changed_fields=operation.changed_fields)
            case operations.Cancel(run_id, path, reason):
                await runs.cancel(run_id, path, reason, by=user)
            case operations.Pause(run_id, reason):
                await runs.pause(run_id, reason, by=user)
            case operations.Unpause(run_id, reason):
                await runs.unpause(run_id, reason, by=user)
            case operations.ChooseKeys(run_id, keys, reason, force):
                await runs.choose_keys(run_id, keys, reason, force=force, by=user)
            case operations.Dismiss(run_id, reason):
                await runs.dismiss(run_id, reason, digest=operation.problems_digest, by=user)
            case _:
                assert_never(operation)

    async def check_run(self, run_id: str, plan: Plan | None = None, base: str = "") -> RunCheck:
        runs = await self._current_runs()
        if plan is not None:
            plan = self._confine(plan)
            await self._accept_base(base)
        return self._local(await runs.check_run(self._stored_run(run_id), plan, base))

    def _check_flow_directory(self, run_id: str) -> None:
        """Raise RunConflict if the flow directory is gone, because the next step would fail and trigger compensation.

        Only a standalone member can tell: in a cluster, the directory may exist just where the steps run.
        """
        if not self._runs.is_standalone:
            return
        run = self._runs.run_view(run_id, brief=True)
        if reads_files(run.plan) and is_directory_base(run.flow_base) and not os.path.isdir(run.flow_base):
            raise RunConflict(
                f"run {run_id} cannot continue: its flow directory {run.flow_base} no longer exists",
                hint=f"if the flow was moved, run `graft upgrade {run_id} --to FLOW`",
            )

    async def remove(self, run_ids: Sequence[str], reason: str = "") -> Sequence[str]:
        runs = await self._current_runs()
        return self._local(await runs.remove([*map(self._stored_run, run_ids)], reason, by=self._user))

    @property
    def token_operations(self) -> TokenOperations:
        """The store against which a transport authenticates its callers."""
        return self._runs.token_operations

    @property
    def _token_scope(self) -> str | None:
        """The namespace whose tokens the caller manages, or None for all tokens."""
        return None if "operator" in self._roles and self.namespace == DEFAULT_NAMESPACE else self.namespace

    async def tokens(self) -> Sequence[TokenView]:
        return [token for token in await super().tokens() if are_within(token.roles, self._token_scope)]

    async def create_token(self, name: str, roles: Sequence[str], lifetime_seconds: float) -> IssuedToken:
        from graft.api.access import IssuedToken, generate_secret, token_id

        secret = generate_secret()
        return IssuedToken(await self.store_token(token_id(secret), name, roles, lifetime_seconds), secret)

    async def store_token(self, id: str, name: str, roles: Sequence[str], lifetime_seconds: float) -> TokenView:
        """Like `create_token`, for the hash of a secret that the client generated."""
        return await self.token_operations.create(id, name, roles, lifetime_seconds, self._user, self._token_scope)

    async def revoke_tokens(self, ids: Sequence[str]) -> None:
        runs = await self._current_runs()
        await runs.token_operations.revoke(ids, self._user, self._token_scope)

    async def resume_tokens(self, ids: Sequence[str]) -> None:
        runs = await self._current_runs()
        await runs.token_operations.resume(ids, self._user, self._token_scope)

    async def save_receipt(self, key: str, receipt: Receipt, *, release: bool = False) -> Receipt:
        return await self._runs.receipts.save(key, receipt, release=release, by=self._user, namespace=self.namespace)

    async def uncache(self, node: str = "") -> int:
        runs = await self._current_runs()
        return await runs.uncache(self._stored(node), self.namespace)

    async def send_files(self, contents: BundleContents) -> SentBundle:
        return await self.bundles.copy_files(contents)

    async def deploy(self, request: Deploy, reason: str = "") -> int:
        runs, note = await self._current_runs(), format_deployment_note(self._user, reason)
        request = evolve(request, plan=self._confine(request.plan))
        runs.deployment_operations.validate(request)
        self.check_storage_quota()
        await self._accept_base(request.base)
        await self._accept_base(request.source)
        await self._check_plan(request.plan, request.base, "")
        return await runs.deployment_operations.deploy(request, note)

    async def activate_version(self, name: str, version: int, reason: str = "") -> None:
        runs = await self._current_runs()
        await runs.deployment_operations.activate(
            self._stored(name), version, format_deployment_note(self._user, reason)
        )

    async def choose_release(self, app: str, release: str, reason: str = "") -> None:
        runs = await self._current_runs()
        note = format_deployment_note(self._user, reason)
        await runs.deployment_operations.choose_release(self._stored(app), release, None, note)

    async def ramp_release(self, app: str, release: str, percent: int) -> None:
        runs = await self._current_runs()
        await runs.deployment_operations.choose_release(self._stored(app), release, percent, "")

    async def remove_deployment(self, name: str) -> None:
        runs = await self._current_runs()
        await runs.deployment_operations.remove(self._stored(name))

    async def set_schedules(
        self,
        plan: Plan,
        schedules: Iterable[DeclaredSchedule],
        *,
        base: Path | str = "",
        retention: RunRetention | None = None,
    ) -> Sequence[str]:
        plan, schedules = self._confine(plan), validate_schedules(plan, schedules)
        await self._accept_base(base)
        runs = await self._current_runs()
        await self._check_plan(plan, base, "")
        await runs.schedule_operations.declare(plan, schedules, base=base, retention=retention)
        return [schedule.name for schedule in schedules]

    async def put_schedule(self, schedule: DeclaredSchedule, app_base: str = "") -> None:
        runs = await self._current_runs()
        self.check_storage_quota()
        await runs.prepare_namespace(self.namespace)
        await runs.schedule_operations.put(self.namespace, schedule, app_base)

    async def remove_schedules(self, names: Sequence[str]) -> Sequence[str]:
        runs = await self._current_runs()
        return self._local(await runs.schedule_operations.remove([*map(self._stored, names)]))

    async def pause_schedule(self, name: str, reason: str = "", *, undo: bool = False) -> None:
        runs = await self._current_runs()
        await runs.schedule_operations.pause(self._stored(name), reason, undo=undo, by=self._user)

    async def pause_queue(self, name: str, reason: str = "", *, app: str = "", force: bool = False) -> str:
        runs = await self._current_runs()
        return await runs.queue_pauses.pause(self.namespace, app, name, reason, force=force, by=self._user)

    async def resume_queue(self, name: str, reason: str = "", *, app: str = "") -> str:
        runs = await self._current_runs()
        return await runs.queue_pauses.resume(self.namespace, app, name, reason, by=self._user)

    async def backfill_schedule(
        self, name: str, times: Sequence[int], parallel: int = 1, no_triggers: bool = False
    ) -> Sequence[str]:
        backfill = (await self._current_runs()).schedule_operations.backfill
        return self._local(await backfill(self._stored(name), times, parallel, no_triggers=no_triggers, by=self._user))

    async def trigger_schedule(self, name: str, run_id: str | None = None) -> str:
        runs = await self._current_runs()
        return self._local(
            await runs.schedule_operations.trigger(self._stored(name), self._new_run_id(run_id), by=self._user)
        )
