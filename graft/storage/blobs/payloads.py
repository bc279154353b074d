"""The blobs of values: codec payloads (`graft.values.payloads`) and spilled JSON (`graft.plan.spilled`)."""

from __future__ import annotations

import hashlib
from typing import Any, BinaryIO, cast

from graft.plan.spilled import blob_reference
from graft.storage.blobs.buffers import BlobBuffers
from graft.storage.blobs.directory import BlobDirectory, BlobWriter


class BlobPayloads:
    """A `PayloadStore` in a blob directory or in memory. The methods block, and raise StorageError."""

    def __init__(self, blobs: BlobDirectory | BlobBuffers) -> None:
        self._blobs = blobs

    def create(self) -> BinaryIO:
        return cast("BinaryIO", self._blobs.create())

    def commit(self, file: BinaryIO) -> Any:
        blob = cast("BlobWriter", file).commit()
        return blob_reference(blob.sha256, blob.size)

    def open(self, reference: Any) -> BinaryIO:
        return self._blobs.open(reference["sha256"])

    def read(self, sha256: str, size: int) -> bytes:
        """Return the content of a blob."""
        with self.open(blob_reference(sha256, size)) as file:
            return file.read()

    def write(self, data: bytes) -> str:
        """Store a blob, and return its hash."""
        return self._blobs.put([data]).sha256


class DiscardedPayloads:
    """A `PayloadStore` that stores nothing, but returns the references that `BlobPayloads` would."""

    def create(self) -> BinaryIO:
        return cast("BinaryIO", _HashingWriter())

    def commit(self, file: BinaryIO) -> Any:
        writer = cast("_HashingWriter", file)
        return blob_reference(writer.digest.hexdigest(), writer.size)

    def open(self, reference: Any) -> BinaryIO:
        raise FileNotFoundError("the payload was discarded")


class _HashingWriter:
    def __init__(self) -> None:
        self.digest = hashlib.sha256()
        self.size = 0

    def write(self, chunk: bytes) -> int:
        self.digest.update(chunk)
        self.size += len(chunk)
        return len(chunk)

    def close(self) -> None:
        """Do nothing, since no file is open."""
