"""Enforcement of a namespace's user and executors. It acts on attempts, so it covers every way that a run starts."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import msgspec
import trio
from attrs import Factory, define
from msgspec.structs import replace

from graft.dispatch.isolation.directories import grant_directory, prepare_data_directory
from graft.dispatch.isolation.user_blobs import UserBlobs
from graft.engine.driver.blob_owners import not_owned
from graft.engine.driver.host import AttemptRunner
from graft.errors import GraftError, StorageError
from graft.ids import KeyParts, StepKey
from graft.member.cluster.files import without_files
from graft.namespaces import namespace_of
from graft.plan import ErrorRecord
from graft.plan.artifacts import named_hashes, stored_hashes
from graft.service.queries.history import FILES, LOGS
from graft.storage.blobs import BlobDirectory
from graft.storage.failures import translate
from graft.worker import Assignment, HostSettings, Outcome, Settle
from graft.worker.assignment import CacheHit, CacheLookup
from graft.worker.heartbeat import ProgressNote
from graft.worker.hosts.environment import HostUser, resolve_user
from graft.worker.inputs import names_read
from graft.worker.logs.store import safe_name
from graft.worker.settings import LOCAL

T = TypeVar("T")
SWEEP_SECONDS: Final = 60.0
THREADS_PER_USER: Final = 8


class Confinement:
    """The users of a member's namespaces. Raises UsageError if the member cannot switch to one of them."""

    def __init__(self, settings: HostSettings, root: Path) -> None:
        self.settings, self.root = settings, root
        self._fallback = resolve_user(settings.user, settings.group)
        self._users = {name: resolve_user(own.user, None) for name, own in settings.namespaces.items() if own.user}
        self.users = [user for user in (self._fallback, *self._users.values()) if user is not None]

    def user_of(self, run_id: str) -> HostUser | None:
        return self._users.get(namespace_of(run_id), self._fallback)

    def blobs_of(self, run_id: str) -> Path:
        """Return the blob directory of a run's steps, which belongs to their user."""
        user = self.user_of(run_id)
        return self.root / FILES if user is None else user.blob_directory(self.root / FILES)

    def prepare(self) -> None:
        """Prepare the data directory before any host starts. Raises StorageError."""
        try:
            prepare_data_directory(self.root, self.users)
        except OSError as error:
            raise translate(error, self.root) from error

    def wrap(self, worker: AttemptRunner, nursery: trio.Nursery) -> AttemptRunner:
        """Return a worker that enforces the settings, or `worker` itself if there is nothing to enforce."""
        if not self.users and not any(own.executors for own in self.settings.namespaces.values()):
            return worker
        confined = ConfinedWorker(worker, self, nursery)
        nursery.start_soon(confined.sweep_periodically)
        return confined


@define(eq=False)
class _Account:
    """The state for one user. It has its own threads, because its steps can make reads hang."""

    blobs: UserBlobs
    started_at: dict[tuple[StepKey, int], float] = Factory(dict)  # of unsettled local attempts
    threads: trio.CapacityLimiter = Factory(lambda: trio.CapacityLimiter(THREADS_PER_USER))

    async def call(self, function: Callable[..., T], argument: object) -> T:
        return await trio.to_thread.run_sync(function, argument, limiter=self.threads, abandon_on_cancel=True)


class ConfinedWorker:
    """An `AttemptRunner` wrapper that refuses forbidden executors and exchanges files with the users of steps."""

    def __init__(self, worker: AttemptRunner, confinement: Confinement, nursery: trio.Nursery) -> None:
        self._worker, self._confinement, self._nursery = worker, confinement, nursery
        store = BlobDirectory(confinement.root / FILES)
        self._accounts = {
            user.uid: _Account(UserBlobs(store, user.blob_directory(store.directory))) for user in confinement.users
        }
        self._transfers: dict[tuple[StepKey, int], bool] = {}  # whether the attempt was cancelled meanwhile

    def start(self, assignment: Assignment, settle: Settle) -> None:
        if (assignment.key, assignment.token) in self._transfers:
            return
        user = self._confinement.user_of(assignment.run_id)
        policy = self._confinement.settings.policy(namespace_of(assignment.run_id))
        if failure := _check_executor(assignment, policy.executors, user) or self._grant_directories(assignment, user):
            trio.lowlevel.current_trio_token().run_sync_soon(settle, assignment, failure)
            return
        confined, recall = assignment, assignment.recall
        if user is not None:
            account = self._accounts[user.uid]
            settle = partial(self._finished, account, assignment, settle)
            if recall is not None:
                confined = replace(confined, recall=partial(self._look_up, account, recall))
            if assignment.job is None:
                account.started_at.setdefault((assignment.key, assignment.token), time.time())
        if assignment.job is not None and (user is not None or not policy.runs_locally):
            confined = replace(confined, workspace=replace(confined.workspace, is_confined=True))
            if not policy.runs_locally:  # computing a cache key imports the flow's code
                confined = replace(confined, recall=None)
        self._worker.start(confined, settle)

    def _grant_directories(self, assignment: Assignment, user: HostUser | None) -> Outcome | None:
        """Give the run's directories to its user. Return an outcome if that fails."""
        if user is None:
            return None
        workspace, logs = assignment.workspace, f"{self._confinement.root}/{LOGS}/{safe_name(assignment.run_id)}"
        try:
            for path in (os.fsencode(logs), workspace.scratch, os.fsencode(workspace.ledger), workspace.bundle):
                if path:
                    grant_directory(path, user)
        except OSError as error:
            return Outcome("lost", error=_error(assignment, "shortage", f"cannot create the run's directory: {error}"))
        return None

    def _look_up(
        self, account: _Account, lookup: CacheLookup, key: KeyParts, respond: Callable[[CacheHit | None], None]
    ) -> None:
        async def provide(hit: CacheHit) -> None:
            with suppress(StorageError):  # the host notices what is missing
                await account.call(account.blobs.provide, stored_hashes(hit.value))
            respond(hit)

        def on_result(hit: CacheHit | None) -> None:
            if hit is not None and stored_hashes(hit.value):
                self._nursery.start_soon(provide, hit)
            else:
                respond(hit)

        lookup(key, on_result)

    def _finished(
        self, account: _Account, assignment: Assignment, settle: Settle, _: Assignment, outcome: Outcome
    ) -> None:
        if outcome.lacks or _output_hashes(outcome):
            self._transfers[assignment.key, assignment.token] = False
            self._nursery.start_soon(self._transfer, account, assignment, settle, outcome)
        else:
            account.started_at.pop((assignment.key, assignment.token), None)
            settle(assignment, outcome)

    async def _transfer(self, account: _Account, assignment: Assignment, settle: Settle, outcome: Outcome) -> None:
        """Store the outputs of an attempt, or restart it with the inputs that it lacked."""
        provided = set[str]()
        try:
            if not outcome.lacks:
                outcome = await _collect(account, assignment, outcome)
            elif assignment.may_read(outcome.lacks):
                inputs = filter(assignment.may_read, _input_hashes(assignment))
                provided = await account.call(account.blobs.provide, {outcome.lacks, *inputs})
            else:
                outcome = _not_owned(assignment, outcome.lacks)
        except StorageError as error:
            outcome = _after_failed_transfer(assignment, outcome, error)
        account.started_at.pop((assignment.key, assignment.token), None)
        was_cancelled = self._transfers.pop((assignment.key, assignment.token))
        if outcome.lacks and was_cancelled:
            settle(assignment, Outcome("cancelled"))
        elif outcome.lacks in provided:
            self.start(assignment, settle)
        else:
            settle(assignment, outcome)

    async def sweep_periodically(self) -> None:
        while True:
            await trio.sleep(SWEEP_SECONDS)
            for account in self._accounts.values():
                oldest = min(account.started_at.values(), default=time.time())
                with suppress(StorageError):
                    await trio.to_thread.run_sync(account.blobs.sweep, oldest - SWEEP_SECONDS)

    def cancel(self, key: StepKey, token: int) -> None:
        if (key, token) in self._transfers:
            self._transfers[key, token] = True
        else:
            self._worker.cancel(key, token)

    def limit_slots(self, count: int | None) -> None:
        self._worker.limit_slots(count)

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return self._worker.progress(run_no)


async def _collect(account: _Account, assignment: Assignment, outcome: Outcome) -> Outcome:
    """Store an attempt's outputs. It fails if it refers to a blob that it neither may read nor has produced."""
    hashes = _output_hashes(outcome)
    foreign = {sha256 for sha256 in hashes if not assignment.may_read(sha256)}
    if foreign and (assignment.job is None or outcome.source):  # the outputs of a job are verified on download
        foreign -= await account.call(account.blobs.verify, foreign)
        if forged := foreign & outcome.stored_hashes():
            return _not_owned(assignment, min(forged))
    await account.call(account.blobs.collect, hashes - foreign)
    return outcome


def _not_owned(assignment: Assignment, sha256: str) -> Outcome:
    title = not_owned(namespace_of(assignment.run_id), sha256).message
    return Outcome("failed", error=_error(assignment, "executor.rejected", title))


def _check_executor(assignment: Assignment, allowed: Sequence[str], user: HostUser | None) -> Outcome | None:
    """Return a failure if the attempt may not run. Steps such as `http` run no user code, but can read files."""
    executor = LOCAL if assignment.job is None else assignment.job.executor
    if not allowed or executor in allowed or (user is not None and not assignment.node.action.has_executor):
        return None
    where = "on members" if assignment.job is None else f"on the executor `{executor}`"
    title = f"the namespace {namespace_of(assignment.run_id)} may not run steps {where} (allowed: {', '.join(allowed)})"
    return Outcome("failed", error=_error(assignment, "executor.rejected", title))


def _input_hashes(assignment: Assignment) -> set[str]:
    hashes = set[str]()
    for name in names_read(assignment.node, has_state=bool(assignment.state)):
        with suppress(GraftError):
            hashes.update(stored_hashes(msgspec.json.encode(assignment.lookup(name))))
    return hashes


def _output_hashes(outcome: Outcome) -> set[str]:
    parts = (outcome.value, outcome.state, outcome.artifacts, outcome.adds)
    return {sha256 for data in parts if data for sha256 in named_hashes(data)}


def _after_failed_transfer(assignment: Assignment, outcome: Outcome, error: StorageError) -> Outcome:
    if outcome.lacks:
        return Outcome("lost", error=_error(assignment, "shortage", f"cannot provide an input file: {error.message}"))
    return without_files(assignment, outcome, error)


def _error(assignment: Assignment, type_: str, title: str) -> ErrorRecord:
    return ErrorRecord(type_, title, "", assignment.path, assignment.attempt)
