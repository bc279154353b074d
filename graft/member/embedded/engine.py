"""The in-process, single-member cluster behind `graft run`."""

from __future__ import annotations

import math
import os
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import evolve

from graft.dispatch.apps.workers import AppWorkers
from graft.dispatch.jobs.settings import JobSettings
from graft.dispatch.pipeline import open_pipeline
from graft.dispatch.run_environments import RunEnvironments
from graft.engine.commands import CLUSTER_VERSION, DrainMember
from graft.engine.driver.environment import Capacity, MemberEnvironment, machine_capacity
from graft.engine.driver.host import Host
from graft.engine.driver.leader_tasks import run_forever
from graft.engine.driver.observer import MemberObserver
from graft.engine.records import Run
from graft.engine.registries.deployments import app_of
from graft.engine.registries.triggers import names_of
from graft.errors import GraftError, StorageError, UsageError
from graft.ids import LOCAL_MEMBER
from graft.interfaces import Store
from graft.observability.audit import (
    AUDIT_FILE,
    REMOVED,
    TOKENS_CHANGED,
    Audit,
    AuditRecord,
    file_audit_sink,
    log_audit_record,
)
from graft.plan.actions import SLOTS as KIND_SLOTS
from graft.plan.apps import split_app_base
from graft.plan.peers import DESCENDANTS_VARIABLE, MAX_DESCENDANTS
from graft.plan.types import convert
from graft.platform.system import SystemClock, SystemEntropy
from graft.raft.driver.bootstrap import Founding, sole_member
from graft.raft.driver.driver import STANDALONE_CONFIG, RaftDriver
from graft.security.encryption import KEY_FILE, SecretCipher
from graft.service.anomalies import AnomalyHooks
from graft.service.maintenance.blob_collector import FileCollector
from graft.service.maintenance.early_removal import EarlyRemoval
from graft.service.maintenance.file_encryption import encrypt_files
from graft.service.maintenance.indexer import Indexer
from graft.service.maintenance.payload_expiry import PayloadExpiry, local_retention_ms
from graft.service.maintenance.quota_fill import QuotaFill
from graft.service.maintenance.retention import Pruner
from graft.service.maintenance.store_space import SpaceMonitor
from graft.service.maintenance.sweeper import Sweeper
from graft.service.runs import Runs
from graft.service.triggers.watcher import POLLED_KINDS, TriggerWatcher
from graft.statuses import FINAL, MANUAL
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES, LOGS
from graft.storage.lock import LOCK, keep_alive, last_alive
from graft.storage.memory import MemoryStore
from graft.storage.space import check_disk
from graft.storage.store import open_store
from graft.utilities.exception_groups import raise_unwrapped, unwrap_group
from graft.worker.hosts.caller import CallerEnvironment
from graft.worker.hosts.pool import open_hosted_worker
from graft.worker.settings import HostSettings, WorkerSettings

ALIVE_SECONDS: Final = 1.0
SYNC_VARIABLE: Final = "GRAFT_STORAGE__SYNC_STEPS"
RECORD_SECONDS: Final = 2.0  # at shutdown, how long to wait for pending step results to be recorded
QUOTA: Final = 16 << 30  # store quota in bytes
SLOTS: Final = (("*", 1024), *KIND_SLOTS.items())  # concurrent attempts, in total and per node kind

# A sole voter elects itself at once and has no followers, so shorter timers would only wake an idle process.
RAFT_CONFIG: Final = evolve(STANDALONE_CONFIG, election_timeout_seconds=8.0, heartbeat_seconds=1.0)


class Embedded(Runs):
    """The runs of the in-process engine."""

    def __init__(
        self, host: Host, space: SpaceMonitor, sweeper: Sweeper, collector: FileCollector, apps: AppWorkers
    ) -> None:
        super().__init__(host)
        self.apps = apps
        self.host, self.space = host, space
        self.collector, self._sweeper = collector, sweeper
        self.anomalies = AnomalyHooks(host, self)
        self.environments: RunEnvironments | None = None
        self._started_at = host.engine.state.meta.now  # engine time

    async def remove(self, run_ids: Sequence[str], reason: str = "", *, by: str = "") -> list[str]:
        """Delete runs, and clean up their files at once because this process may be about to exit."""
        removed = await super().remove(run_ids, reason, by=by)
        await self._sweeper.wait_swept()
        await self.collector.collect()
        return removed

    def has_schedules(self) -> bool:
        """Return whether any schedule is active, or any trigger needs polling. Those of apps do not count."""
        state = self.host.engine.state
        if any(not (schedule.paused or split_app_base(schedule.base)) for schedule in state.schedules.values()):
            return True
        polled = (state.deployments[state.triggers[name].flow] for name in names_of(state, *POLLED_KINDS))
        return any(app_of(deployment) is None for deployment in polled)

    def active_runs(self) -> list[str]:
        """Return the ids of the runs, excluding hooks, that are progressing or were paused in this process."""
        return [run.id for run in self.host.engine.state.live_runs() if not run.caller and self._is_active(run)]

    def active_hooks(self, within_seconds: float = math.inf) -> list[str]:
        """Return the ids of the active hooks, except those that are backing off for longer than `within_seconds`."""
        live = [run for run in self.host.engine.state.live_runs() if run.caller and self._is_active(run)]
        return [run.id for run in live if self._seconds_until_retry(run) <= within_seconds]

    async def try_drain(self, is_busy: Callable[[], object]) -> bool:
        """Accept no more steps, and return True, unless the engine `is_busy` by the time that this takes effect.

        Until the socket closes, it accepts only runs that need no caller's environment. Their steps stay queued for the
        next owner, instead of being cut off here.
        """
        await self._set_draining(True)
        if is_busy() or (self.environments is not None and not self.environments.try_close()):
            await self._set_draining(False)
            return False
        return True

    async def _set_draining(self, is_draining: bool) -> None:
        host = self.host
        with suppress(GraftError):  # A full store accepts no new runs either.
            await host.propose(DrainMember(host.member, is_draining, host.incarnation, **host.stamp()))

    def _seconds_until_retry(self, run: Run) -> float:
        """Return the time until the run's next retry, or 0 if a step is not backing off."""
        steps = [step for step in self.host.engine.state.steps_of_run(run.no) if step.status not in FINAL]
        now = self.host.orchestrator.time.now()
        waits = [step.due - now if step.status == "backing_off" else 0 for step in steps]
        return min(waits, default=0) / 1000

    def _is_active(self, run: Run) -> bool:
        if split_app_base(run.base) is not None:
            return False  # It continues under any owner, whenever its app has a worker.
        if run.paused:
            return run.paused == MANUAL and run.paused_at > self._started_at
        return not self._only_waits(run.no) or self._summary(run).waiting is None


class _Observer(MemberObserver):
    def __init__(self, notify: Callable[[str], None], audit: Audit) -> None:
        self._notify, self._audit = notify, audit

    def tokens_changed(self, text: str, by: str) -> None:
        self._audit(AuditRecord(TOKENS_CHANGED, text, identity=by))

    def runs_removed(self, text: str, by: str) -> None:
        self._audit(AuditRecord(REMOVED, text, identity=by))

    def space_changed(self, text: str, *, is_short: bool) -> None:
        self._notify(f"warning: {text}" if is_short else text)


@asynccontextmanager
async def open_embedded(
    data: Path,
    *,
    ephemeral: bool = False,
    notify: Callable[[str], None] = lambda text: None,
    caller: CallerEnvironment | None = None,
) -> AsyncIterator[Embedded]:
    """Take ownership of a data directory, and run an engine in it until the block exits.

    Runs that earlier processes left unfinished stay interrupted until they are resumed.

    Args:
        data: The data directory, which is created if necessary.
        ephemeral: Keep the state in memory, and logs and files in a temporary directory.
        notify: Receives messages for the user.
        caller: This command's environment. If set, each run executes in the environment that is bound to it (see
            `Embedded.environments`). Otherwise, all runs execute in this process.

    Raises:
        StorageError: If the store cannot be opened, or fails while the block is running.
    """
    with _step_directory(data, ephemeral) as directory:
        async with _open_engine(data, directory, ephemeral, notify, caller) as engine:
            yield engine


def _max_descendants() -> int:
    """Return `engine.max_descendants` from its variable, since this engine reads no settings. Raises UsageError."""
    text = os.environ.get(DESCENDANTS_VARIABLE)
    if not text:
        return MAX_DESCENDANTS
    if not (text.isdecimal() and len(text) < 19 and int(text) > 0):
        raise UsageError(f"{DESCENDANTS_VARIABLE} must be a positive integer, got {text[:80]!r}")
    return int(text)


def _syncs_steps() -> bool:
    """Return `storage.sync_steps` from its variable. Raises UsageError."""
    text = os.environ.get(SYNC_VARIABLE) or "true"
    try:
        return bool(convert("bool", text))
    except ValueError:
        raise UsageError(f"{SYNC_VARIABLE} must be true or false, got {text[:80]!r}") from None


@contextmanager
def _step_directory(data: Path, ephemeral: bool) -> Iterator[Path | None]:
    """Yield the directory for step logs and files, or None if a temporary one cannot be created."""
    if not ephemeral:
        yield data
        return
    with ExitStack() as stack:
        directory: Path | None = None
        with suppress(OSError):
            temporary = tempfile.TemporaryDirectory(prefix="graft-steps-", ignore_cleanup_errors=True)
            directory = Path(stack.enter_context(temporary))
        yield directory


@asynccontextmanager
async def _open_engine(
    data: Path, directory: Path | None, ephemeral: bool, notify: Callable[[str], None], caller: CallerEnvironment | None
) -> AsyncIterator[Embedded]:
    lock = data / LOCK
    sync_steps = _syncs_steps() and not ephemeral
    stopped_at = None if ephemeral else last_alive(lock)
    if not ephemeral:
        check_disk(data)
    store: Store = MemoryStore() if ephemeral else open_store(data, quota_bytes=QUOTA)
    try:
        if not ephemeral:
            encrypt_files(data)
        member = LOCAL_MEMBER if store.hard_state() is None else sole_member(store).id  # `graft serve` may name it
        logs = None if directory is None else directory / LOGS
        blobs = None if directory is None else BlobDirectory(directory / FILES)
        environment = MemberEnvironment(
            Founding(member), store, SystemClock(), SystemEntropy(), config=RAFT_CONFIG, log_directory=logs, blobs=blobs
        )
        host = Host(environment, Capacity(SLOTS, resources=machine_capacity()))
        host.orchestrator.peer_calls.max_descendants = _max_descendants()
        host.observers.append(_Observer(notify, log_audit_record if ephemeral else file_audit_sink(data / AUDIT_FILE)))
        host.values.cipher = (
            SecretCipher.ephemeral() if ephemeral else SecretCipher(file=data / KEY_FILE, create_key=True)
        )
        space, sweeper, collector = SpaceMonitor(host), Sweeper(host), FileCollector(host)
        expiry = PayloadExpiry(host, space, local_retention_ms())
        pruner = Pruner(host)
        early_removal = EarlyRemoval(host, QuotaFill(host, space), pruner)
        indexer = Indexer(host, None if ephemeral else data)
        if blobs is not None:
            blobs.clear_leftovers()
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(host.driver.run)
                await _raise_version(host.driver)
                settings = WorkerSettings(logs, None if blobs is None else blobs.directory)
                jobs = JobSettings(directory or data, settings, is_ephemeral=ephemeral)
                async with (
                    open_hosted_worker(HostSettings(settings), on_demand=True) as hosts,
                    open_pipeline(host, hosts, nursery, jobs, data=data, own=caller, sync_steps=sync_steps) as opened,
                ):
                    pipeline, environments, apps = opened
                    await host.serve_standalone(pipeline, stopped_at)
                    if not ephemeral:
                        nursery.start_soon(_record_liveness, lock)
                    engine = Embedded(host, space, sweeper, collector, apps)
                    engine.candidates, engine.environments = indexer, environments
                    for task in (host.lead, space.run, sweeper.run, collector.run, indexer.run, engine.anomalies.run):
                        nursery.start_soon(task)
                    for duty in (space.lead, sweeper.lead, sweeper.expire_results_periodically, pruner.lead):
                        nursery.start_soon(run_forever, duty)
                    nursery.start_soon(run_forever, early_removal.lead)
                    nursery.start_soon(run_forever, expiry.lead)
                    nursery.start_soon(run_forever, sweeper.expire_tokens_periodically)
                    for task in (expiry.run, TriggerWatcher(host).lead, host.continue_flows):
                        nursery.start_soon(task)
                    nursery.start_soon(run_forever, engine.quotas.lead)  # clears those that `graft serve` left
                    try:
                        yield engine
                    finally:
                        await pipeline.flush()  # noqa: ASYNC102 - it is shielded
                        host.stop_serving()
                        with trio.move_on_after(RECORD_SECONDS, shield=True):
                            await host.wait_recorded()
                        if not ephemeral:
                            _report_detached_jobs(host, notify)
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:
            raise_unwrapped(unwrap_preferring_storage(group))
    finally:
        store.close()


def _report_detached_jobs(host: Host, notify: Callable[[str], None]) -> None:
    """Warn that jobs outlive this process, since local steps do not."""
    for run in sorted({key[0] for key in host.attempts.jobs}):
        run_id = host.engine.state.runs[run].id
        notify(f"jobs may still be running: `graft resume {run_id}` reattaches, and `graft cancel {run_id}` stops them")


async def _raise_version(driver: RaftDriver) -> None:
    """Move to the newest cluster version, and so to the newest rules. There is no other member to wait for."""
    if driver.version >= CLUSTER_VERSION:
        return
    while not driver.leads:  # its vote has to be on disk before it is elected
        await driver.wait_role()
    await driver.read_index()  # after a crash, the log tail may hold a version change that has to commit first
    if driver.version < CLUSTER_VERSION:
        await driver.raise_version(CLUSTER_VERSION)


async def _record_liveness(lock: Path) -> None:
    """Record how long this process has been alive, in case it is killed."""
    while True:
        keep_alive(lock)
        await trio.sleep(ALIVE_SECONDS)


def unwrap_preferring_storage(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Unwrap an exception group, preferring a storage error because it causes the others."""
    storage, _ = group.split(StorageError)
    return unwrap_group(group if storage is None else storage)
