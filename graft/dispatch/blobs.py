"""The stages that give an attempt's stored files an owner and replicas before its outcome is recorded."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, Protocol

import msgspec
import trio
from msgspec.structs import replace

from graft.dispatch.stages import Attempt, Stage, Wait
from graft.engine.driver.host import Host
from graft.errors import GraftError, StorageError
from graft.ids import KeyParts
from graft.namespaces import namespace_of
from graft.plan.artifacts import stored_bytes, stored_hashes
from graft.plan.spilled import value_blobs
from graft.service.maintenance.blob_claims import release_claims_periodically
from graft.worker.assignment import Assignment, CacheHit, CacheLookup, Outcome, without_files
from graft.worker.inputs import names_read, selected_inputs

STOP_SECONDS: Final = 5.0  # grace period for a cancelled attempt to replicate its files


class BlobClaims(Stage):
    """A stage that claims the output blobs of an attempt for its namespace.

    It trusts the outcome. Code that moves blobs for an isolated step or a job must enforce `Assignment.may_read`.
    """

    def __init__(self, host: Host, nursery: trio.Nursery) -> None:
        self._owners = host.blob_owners
        nursery.start_soon(release_claims_periodically, host)

    def prepare(self, attempt: Attempt) -> None:
        may_read = partial(self._owners.may_read, namespace_of(attempt.assignment.run_id))
        attempt.assignment = replace(attempt.assignment, may_read=may_read)

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        if outcome.lacks or not (hashes := outcome.stored_hashes()) or not self._owners.is_tracking:
            return outcome
        return Wait(partial(self._claim, namespace_of(attempt.assignment.run_id), hashes, outcome), inf)

    async def _claim(self, namespace: str, hashes: Collection[str], outcome: Outcome) -> Outcome:
        await self._owners.claim_with_retries(namespace, hashes)
        return outcome


class FileReplicas(Protocol):
    """The files of a cluster: see `graft.member.cluster.files`."""

    async def fetch(self, sha256: str, *, seconds: float = ...) -> None: ...

    async def prefetch(self, hashes: Collection[str]) -> None: ...

    async def replicate(self, hashes: Collection[str], size: int = 0) -> None: ...


class Replication(Stage):
    """A stage that lets an attempt finish only once its output files are durable.

    An attempt that lacks an input reports it before running any user code, and is restarted when the file arrives.
    """

    def __init__(self, files: FileReplicas, nursery: trio.Nursery) -> None:
        self._files, self._nursery = files, nursery

    def prepare(self, attempt: Attempt) -> None:
        if (recall := attempt.assignment.recall) is not None:
            attempt.assignment = replace(attempt.assignment, recall=partial(self._look_up, recall))

    def _look_up(self, lookup: CacheLookup, key: KeyParts, respond: Callable[[CacheHit | None], None]) -> None:
        """Look up a cached result, and fetch its large values, which another member may have produced."""

        async def fetch(hit: CacheHit) -> None:
            await self._files.prefetch(value_blobs(hit.value))
            respond(hit)

        lookup(
            key, lambda hit: self._nursery.start_soon(fetch, hit) if hit and value_blobs(hit.value) else respond(hit)
        )

    def finish(self, attempt: Attempt, outcome: Outcome) -> Outcome | Wait:
        if outcome.lacks:
            return Wait(partial(self._fetch, attempt.assignment, outcome), STOP_SECONDS)
        payloads = [data for data in (outcome.value, outcome.artifacts, outcome.state, outcome.adds) if data]
        if not (hashes := {sha256 for data in payloads for sha256 in stored_hashes(data)}):
            return outcome
        size = sum(map(stored_bytes, payloads))
        return Wait(partial(self._replicate, attempt.assignment, outcome, hashes, size), STOP_SECONDS)

    async def _fetch(self, assignment: Assignment, outcome: Outcome) -> Outcome | None:
        try:
            await self._files.fetch(outcome.lacks)
            await self._files.prefetch(input_hashes(assignment, value_blobs))  # instead of one restart for each
        except StorageError:
            return outcome  # the attempt is lost; another member may reach the file
        return None

    async def _replicate(self, assignment: Assignment, outcome: Outcome, hashes: set[str], size: int) -> Outcome:
        try:
            await self._files.replicate(hashes, size)
        except StorageError as error:
            return without_files(assignment, outcome, error)
        return outcome


def input_hashes(assignment: Assignment, find: Callable[[bytes], Iterable[str]]) -> set[str]:
    """Return the hashes that `find` reports in the JSON of the values that an attempt may read."""
    hashes = set[str]()
    lookup = selected_inputs(assignment)
    for name in names_read(assignment.node, has_state=bool(assignment.state)):
        with suppress(GraftError):
            hashes.update(find(msgspec.json.encode(lookup(name))))
    return hashes
