"""Ownership of blobs, which all namespaces keep in one content-addressed store.

A namespace may read a blob that it has *claimed*, and it claims one only by supplying the content. Deriving access from
the references in its runs was rejected, because a param or an expression can spell any reference.

Nothing is recorded while only `default` is in use, and a blob that has no claim at all belongs to it. See
`graft.service.maintenance.blob_claims` for the switch to tracking, and for the expiry of claims.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Any, Final

import trio

from graft.engine.commands import ClaimBlobs, Command
from graft.engine.driver.state.view import StateView
from graft.errors import Rejected, StorageError, StoreCorrupt
from graft.namespaces import DEFAULT_NAMESPACE
from graft.plan.artifacts import HASH

CLAIMS: Final = b"claim:"  # followed by the hash and the namespace; a row without a namespace marks the blob as claimed
TRACKING: Final = b"claims-tracking"  # present once new blobs are claimed
MIGRATED: Final = b"claims-migrated"  # present once `default` has claimed its earlier blobs
RENEWAL_MS: Final = 86_400_000
BATCH_SIZE: Final = 1000
RETRY_SECONDS: Final = 0.2


def claim_key(sha256: str, namespace: str = "") -> bytes:
    return CLAIMS + bytes.fromhex(sha256) + namespace.encode()


def claimed_hash(key: bytes) -> str:
    return key.removeprefix(CLAIMS)[:32].hex()


def not_owned(namespace: str, sha256: str) -> StoreCorrupt:
    return StoreCorrupt(f"the namespace {namespace} has no stored file {sha256[:80]}")


class BlobOwners:
    """A member's view of the claims. The synchronous methods only look up rows, and may be called from any thread."""

    def __init__(
        self, view: StateView, request: Callable[[Command], Awaitable[object]], stamp: Callable[[], dict[str, Any]]
    ) -> None:
        self._view, self._request, self._stamp = view, request, stamp

    def written_at(self, key: bytes) -> int:
        """Return the wall time of a row, or 0 if it does not exist."""
        return int.from_bytes(self._view.get("keys", key) or b"", "big")

    @property
    def is_tracking(self) -> bool:
        return bool(self.written_at(TRACKING))

    def may_read(self, namespace: str, sha256: str) -> bool:
        if not HASH.fullmatch(sha256) or not self.written_at(claim_key(sha256)):
            return namespace == DEFAULT_NAMESPACE
        return bool(self.written_at(claim_key(sha256, namespace)))

    async def claim(self, namespace: str, hashes: Iterable[str]) -> None:
        """Record that a namespace has supplied these blobs. Raises Rejected."""
        if not self.is_tracking:
            return
        cutoff = max(0, self._stamp()["wall"] - RENEWAL_MS)
        due = sorted(sha256 for sha256 in hashes if self.written_at(claim_key(sha256, namespace)) <= cutoff)
        for start in range(0, len(due), BATCH_SIZE):
            batch = due[start : start + BATCH_SIZE]
            await self.write(claim_key(sha256, owner) for sha256 in batch for owner in (namespace, ""))

    async def claim_with_retries(self, namespace: str, hashes: Collection[str]) -> None:
        """Like `claim`, but wait while the cluster cannot commit."""
        while True:
            with suppress(Rejected, StorageError):
                return await self.claim(namespace, hashes)
            await trio.sleep(RETRY_SECONDS)

    async def write(self, keys: Iterable[bytes]) -> None:
        await self._request(ClaimBlobs(tuple(keys), **self._stamp()))
