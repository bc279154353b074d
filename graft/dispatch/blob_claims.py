"""The upkeep of blob ownership (`graft.engine.driver.blob_owners`): migration, claims for outputs, and expiry."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from graft.engine.commands import SINCE, ClaimBlobs, ReleaseClaims
from graft.engine.driver.blob_owners import BATCH_SIZE, CLAIMS, MIGRATED, RENEWAL_MS, TRACKING, claimed_hash
from graft.engine.driver.host import AttemptRunner, Host
from graft.errors import Rejected, StorageError, too_old
from graft.ids import StepKey
from graft.namespaces import DEFAULT_NAMESPACE, namespace_of
from graft.service.maintenance.blob_collector import INTERVAL_SECONDS, filter_referenced, referenced_files
from graft.worker import Assignment, Outcome, Settle
from graft.worker.heartbeat import ProgressNote


async def enable_namespaces(host: Host) -> None:
    """Start tracking ownership, before the first write outside `default`. Safe to interrupt. Raises Rejected.

    `default` claims what it references, so that it keeps a blob of which another namespace stores a copy.
    """
    owners = host.blob_owners
    if owners.written_at(MIGRATED):
        return
    if host.driver.version < SINCE[ClaimBlobs]:
        raise too_old(host.driver.version, SINCE[ClaimBlobs])
    await owners.write([TRACKING])
    hashes = await referenced_files(host)
    if not owners.written_at(MIGRATED):  # otherwise the scan may have seen other namespaces
        await owners.claim(DEFAULT_NAMESPACE, hashes)
        await owners.write([MIGRATED])


async def release_claims(host: Host, before: int) -> None:
    """Delete the claims on collected blobs that were last renewed before a wall time. Raises Rejected."""
    blobs, old = host.environment.blobs, []
    for count, (key, written_at) in enumerate(host.view.pages("keys", CLAIMS, CLAIMS + b"\xff" * 33)):
        if count % BATCH_SIZE == 0:
            await trio.lowlevel.checkpoint()
        if int.from_bytes(written_at, "big") < before:
            old.append(key)
    if blobs is None or not old:
        return
    gone = await trio.to_thread.run_sync(lambda: frozenset(h for h in map(claimed_hash, old) if not blobs.has(h)))
    gone -= await filter_referenced(host, gone)
    keys = [key for key in old if claimed_hash(key) in gone]
    for start in range(0, len(keys), BATCH_SIZE):
        await host.propose(ReleaseClaims(tuple(keys[start : start + BATCH_SIZE]), before, **host.stamp()))


class ClaimingWorker:
    """An `AttemptRunner` wrapper that claims the output blobs of an attempt before it settles.

    It trusts the outcome. Code that moves blobs for an isolated step or a job must enforce `Assignment.may_read`.
    """

    def __init__(self, worker: AttemptRunner, host: Host, nursery: trio.Nursery) -> None:
        self._worker, self._host, self._owners, self._nursery = worker, host, host.blob_owners, nursery
        self._claiming: set[tuple[StepKey, int]] = set()
        nursery.start_soon(self._release_periodically)

    def start(self, assignment: Assignment, settle: Settle) -> None:
        if (assignment.key, assignment.token) not in self._claiming:
            may_read = partial(self._owners.may_read, namespace_of(assignment.run_id))
            self._worker.start(replace(assignment, may_read=may_read), partial(self._finished, settle))

    def _finished(self, settle: Settle, assignment: Assignment, outcome: Outcome) -> None:
        hashes = outcome.stored_hashes()
        if hashes and not outcome.lacks and self._owners.is_tracking:
            self._claiming.add((assignment.key, assignment.token))
            self._nursery.start_soon(self._claim, hashes, settle, assignment, outcome)
        else:
            settle(assignment, outcome)

    async def _claim(self, hashes: Collection[str], settle: Settle, assignment: Assignment, outcome: Outcome) -> None:
        await self._owners.claim_with_retries(namespace_of(assignment.run_id), hashes)
        self._claiming.discard((assignment.key, assignment.token))
        settle(assignment, outcome)

    async def _release_periodically(self) -> None:
        while True:
            await trio.sleep(INTERVAL_SECONDS)
            if self._host.leads:
                with suppress(Rejected, StorageError):
                    await release_claims(self._host, self._host.stamp()["wall"] - 2 * RENEWAL_MS)

    def cancel(self, key: StepKey, token: int) -> None:
        if (key, token) not in self._claiming:
            self._worker.cancel(key, token)

    def limit_slots(self, count: int | None) -> None:
        self._worker.limit_slots(count)

    def progress(self, run_no: int) -> Sequence[tuple[StepKey, ProgressNote]]:
        return self._worker.progress(run_no)
