"""An attempt's values in the blob store: codec payloads, and JSON above the inline limit."""

from __future__ import annotations

from typing import Any, BinaryIO

from msgspec.structs import replace

from graft.errors import StorageError
from graft.plan.spilled import INLINE_BYTES, MARK, load, spill, value_blobs
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.payloads import BlobPayloads
from graft.worker.assignment import Assignment, CacheHit, Outcome
from graft.worker.failures import AttemptLost, UnstorableResult
from graft.worker.files.access import AbandonFlag, in_thread
from graft.worker.files.artifacts import missing_input, storage_failure
from graft.worker.results import check_size


class AttemptPayloads(BlobPayloads):
    """The payload store of an attempt. A missing input loses the attempt, so that its member fetches the blob."""

    _blobs: BlobDirectory

    def __init__(self, blobs: BlobDirectory, assignment: Assignment) -> None:
        super().__init__(blobs)
        self._assignment = assignment

    def open(self, reference: Any) -> BinaryIO:
        try:
            return super().open(reference)
        except StorageError as error:
            raise missing_input("an input of the step", reference["sha256"], error) from None

    async def load_result(self, data: bytes) -> bytes:
        """Return a result without references to spilled JSON. Raises AttemptLost."""
        return await in_thread(lambda: load(data, self.read), AbandonFlag()) if MARK in data else data

    async def load_cached(self, hit: CacheHit) -> CacheHit | None:
        """Load a cached result, or return None if any of its blobs is unavailable."""
        if not (hashes := value_blobs(hit.value)):
            return hit
        try:
            await in_thread(lambda: list(map(self._blobs.touch, hashes)), AbandonFlag())
            return replace(hit, value=await self.load_result(hit.value))
        except StorageError, AttemptLost:
            return None

    async def store_result(self, outcome: Outcome) -> Outcome:
        """Enforce the size limit, and spill a result that exceeds the inline limit. Raises StepFailure."""
        data, assignment = outcome.value or b"", self._assignment
        if assignment.limits_payloads and MARK not in data:
            check_size(len(data) + sum(value_blobs(data).values()), assignment.max_result_bytes)
        if len(data) <= INLINE_BYTES:
            return outcome
        try:
            reference = await in_thread(lambda: spill(data, self.write), AbandonFlag())
        except StorageError as error:
            raise storage_failure(assignment.node, error) from None
        if len(reference) > INLINE_BYTES:
            title = "the result contains too many separately stored arrays, tables or files; the limit is about 10,000"
            raise UnstorableResult("too_large", title, "combine them into fewer, larger ones", is_trusted=True)
        return replace(outcome, value=reference)
