"""Enforcement of a namespace's user and executors. It acts on attempts, so it covers every way that a run starts."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import trio
from attrs import Factory, define
from msgspec.structs import replace

from graft.dispatch.blobs import input_hashes
from graft.dispatch.isolation.directories import grant_directory, prepare_data_directory
from graft.dispatch.isolation.user_blobs import UserBlobs
from graft.dispatch.stages import Attempt, Stage, Wait
from graft.engine.driver.blob_owners import not_owned
from graft.errors import StorageError, UsageError
from graft.ids import KeyParts, StepKey
from graft.namespaces import namespace_of
from graft.plan import ErrorRecord
from graft.plan.artifacts import stored_hashes
from graft.storage.blobs import BlobDirectory
from graft.storage.directory import FILES, LOGS
from graft.storage.failures import translate
from graft.worker.assignment import Assignment, CacheHit, CacheLookup, Outcome, without_files
from graft.worker.hosts.environment import HostUser, resolve_user
from graft.worker.logs.store import safe_name
from graft.worker.settings import LOCAL, HostSettings

SWEEP_SECONDS: Final = 60.0
THREADS_PER_USER: Final = 8
WORKER_USER_HINT: Final = (
    "set `resources.worker_user` to a user for steps, or to the member's own if all namespaces trust each other"
)


def lacks_worker_user(namespace: str, subject: str) -> UsageError:
    message = f"the namespace {namespace} has no worker user, so {subject} could read the data of all namespaces"
    return UsageError(message, hint=WORKER_USER_HINT)


class NamespaceUsers:
    """The users of a member's namespaces. Raises UsageError if the member cannot switch to one of them."""

    def __init__(self, settings: HostSettings, root: Path) -> None:
        self.settings, self.root = settings, root
        self._fallback = resolve_user(settings.user, settings.group)
        self._users = {name: resolve_user(own.user, None) for name, own in settings.namespaces.items() if own.user}
        self.all = [user for user in (self._fallback, *self._users.values()) if user is not None]

    def user_of(self, run_id: str) -> HostUser | None:
        return self._users.get(namespace_of(run_id), self._fallback)

    def blobs_of(self, run_id: str) -> Path:
        """Return the blob directory of a run's steps, which belongs to their user."""
        user = self.user_of(run_id)
        return self.root / FILES if user is None else user.blob_directory(self.root / FILES)

    def prepare(self) -> None:
        """Prepare the data directory before any host starts. Raises StorageError."""
        try:
            prepare_data_directory(self.root, self.all)
        except OSError as error:
            raise translate(error, self.root) from error


@define(eq=False)
class _Account:
    """The state for one user. It has its own threads, because its steps can make reads hang."""

    blobs: UserBlobs
    started_at: dict[tuple[StepKey, int], float] = Factory(dict)  # of unsettled local attempts
    threads: trio.CapacityLimiter = Factory(lambda: trio.CapacityLimiter(THREADS_PER_USER))

    async def call[T](self, function: Callable[..., T], argument: object) -> T:
        return await trio.to_thread.run_sync(function, argument, limiter=self.threads, abandon_on_cancel=True)


class Confinement(Stage):
    """A stage that refuses forbidden executors and exchanges files with the users of steps."""

    def __init__(self, users: NamespaceUsers, nursery: trio.Nursery) -> None:
        self.users, self._nursery = users, nursery
        store = BlobDirectory(users.root / FILES)
        self._accounts = {
            user.uid: _Account(UserBlobs(store, user.blob_directory(store.directory))) for user in users.all
        }
        nursery.start_soon(self._sweep_periodically)

    def prepare(self, attempt: Attempt) -> Outcome | None:
        assignment = attempt.assignment
        user = self.users.user_of(assignment.run_id)
        policy = self.users.settings.policy(namespace_of(assignment.run_id))
        if policy.lacks_user and assignment.job is None:  # Another member has accepted the plan, or a step added this.
            refusal = lacks_worker_user(namespace_of(assignment.run_id), "this step")
            error = ErrorRecord(
                "executor.rejected", refusal.message, WORKER_USER_HINT, assignment.path, assignment.attempt
            )
            return Outcome("failed", error=error)
        if failure := _check_executor(assignment, policy.executors, user):
            return failure
        if user is not None:
            try:
                self._grant_directories(assignment, user)
            except OSError as error:
                return attempt.outcome_lost(f"cannot create the run's directory: {error}")
            account = self._accounts[user.uid]
            if assignment.recall is not None:
                assignment = replace(assignment, recall=partial(self._look_up, account, assignment.recall))
            if assignment.job is None:
                account.started_at.setdefault((assignment.key, assignment.token), time.time())
        if user is not None or not policy.runs_locally:
            assignment = replace(assignment, workspace=replace(assignment.workspace, is_confined=True))
            if assignment.job is not None and not policy.runs_locally:  # computing a cache key imports the flow's code
                assignment = replace(assignment, recall=None)
        attempt.assignment = assignment
        return None

    def _grant_directories(self, assignment: Assignment, user: HostUser) -> None:
        workspace, logs = assignment.workspace, f"{self.users.root}/{LOGS}/{safe_name(assignment.run_id)}"
        for path in (os.fsencode(logs), workspace.scratch, os.fsencode(workspace.ledger), workspace.bundle):
            if path:
                grant_directory(path, user)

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

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        assignment = attempt.assignment
        if (user := self.users.user_of(assignment.run_id)) is None:
            return outcome
        # A retry through the member would open the files that a footprint names, with privileges that the run lacks.
        outcome = replace(outcome, footprint=b"")
        if outcome.lacks or outcome.named_hashes():
            return Wait(partial(self._transfer, self._accounts[user.uid], assignment, outcome), inf)
        self._accounts[user.uid].started_at.pop((assignment.key, assignment.token), None)
        return outcome

    async def _transfer(self, account: _Account, assignment: Assignment, outcome: Outcome) -> Outcome | None:
        """Store the outputs of an attempt, or provide the inputs that it lacked and return None."""
        provided = set[str]()
        try:
            if not outcome.lacks:
                outcome = await _collect(account, assignment, outcome)
            elif assignment.may_read(outcome.lacks):
                inputs = filter(assignment.may_read, input_hashes(assignment, stored_hashes))
                provided = await account.call(account.blobs.provide, {outcome.lacks, *inputs})
            else:
                outcome = _not_owned(assignment, outcome.lacks)
        except StorageError as error:
            outcome = _after_failed_transfer(assignment, outcome, error)
        account.started_at.pop((assignment.key, assignment.token), None)
        return None if outcome.lacks in provided else outcome

    async def _sweep_periodically(self) -> None:
        while True:
            await trio.sleep(SWEEP_SECONDS)
            for account in self._accounts.values():
                oldest = min(account.started_at.values(), default=time.time())
                with suppress(StorageError):
                    await trio.to_thread.run_sync(account.blobs.sweep, oldest - SWEEP_SECONDS)


async def _collect(account: _Account, assignment: Assignment, outcome: Outcome) -> Outcome:
    """Store an attempt's outputs. It fails if it refers to a blob that it neither may read nor has produced."""
    hashes = outcome.named_hashes()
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


def _after_failed_transfer(assignment: Assignment, outcome: Outcome, error: StorageError) -> Outcome:
    if outcome.lacks:
        return Outcome("lost", error=_error(assignment, "shortage", f"cannot provide an input file: {error.message}"))
    return without_files(assignment, outcome, error)


def _error(assignment: Assignment, type_: str, title: str) -> ErrorRecord:
    return ErrorRecord(type_, title, "", assignment.path, assignment.attempt)
