"""Fetching stored files and bundle manifests that may be on another member."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final, Protocol

import trio

from graft.api.bundles import BundledFile, decode_manifest
from graft.errors import StorageError, StoreCorrupt, UsageError
from graft.ids import short_hash
from graft.interfaces import BlobStore

MAX_CONCURRENT_FETCHES: Final = 8


class Fetch(Protocol):
    """A function that copies a file to this member, or raises StorageError if no member has it within `seconds`."""

    async def __call__(self, sha256: str, *, seconds: float = ...) -> None: ...


async def no_fetch(sha256: str, *, seconds: float = 0) -> None:
    """Do nothing, because a standalone member already has every file."""


async def read_bundle(blobs: BlobStore, fetch: Fetch, bundle: str) -> Sequence[BundledFile]:
    """Return the manifest of a bundle. Raises UsageError if no member has it."""
    try:
        if not await trio.to_thread.run_sync(blobs.has, bundle):
            await fetch(bundle)
        return decode_manifest(await trio.to_thread.run_sync(lambda: b"".join(blobs.read(bundle))))
    except StoreCorrupt:
        raise UsageError(f"the cluster has no bundle {short_hash(bundle)}", hint="send it again") from None


async def fetch_all(blobs: BlobStore, fetch: Fetch, hashes: Collection[str]) -> list[str]:
    """Fetch files concurrently, and return the hashes of those that are still missing."""
    limiter = trio.CapacityLimiter(MAX_CONCURRENT_FETCHES)

    async def fetch_one(sha256: str) -> None:
        async with limiter:
            with suppress(StorageError):
                await fetch(sha256)

    async with trio.open_nursery() as nursery:
        for sha256 in hashes:
            nursery.start_soon(fetch_one, sha256)
    return await trio.to_thread.run_sync(lambda: [sha256 for sha256 in hashes if not blobs.has(sha256)])
