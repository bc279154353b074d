"""The stored files and large values of an attempt, on either side of a job."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from graft.executors.interface import JobStore
from graft.executors.jobs.paths import chunks_of, relocate
from graft.plan.spilled import INLINE_BYTES, spill
from graft.storage.blobs import BlobDirectory
from graft.storage.blobs.payloads import BlobPayloads
from graft.worker.assignment import Outcome


def download_blob(store: JobStore, name: str, sha256: str, blobs: BlobDirectory) -> None:
    """Download a blob and verify its hash. Raises Unavailable, StorageError or OSError."""
    with tempfile.TemporaryDirectory(prefix="graft-") as directory:
        try:
            store.download(name, path := Path(directory, sha256))
        except FileNotFoundError:
            raise FileNotFoundError(f"{name} is missing from the job store") from None
        with path.open("rb") as file:
            blobs.put(chunks_of(file), sha256)


def relocate_outcome(outcome: Outcome, moves: Mapping[bytes, bytes], blobs: BlobDirectory | None) -> Outcome:
    """Replace path prefixes in an outcome. `blobs` is None if results may not be spilled. Raises StorageError."""
    value = outcome.value and relocate(outcome.value, moves, blobs)
    if value and blobs is not None and len(value) > INLINE_BYTES:
        value = spill(value, BlobPayloads(blobs).write)
    state, adds = (data and relocate(data, moves) for data in (outcome.state, outcome.adds))
    return replace(outcome, value=value, state=state, adds=adds)
