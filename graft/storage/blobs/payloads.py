"""The blobs of values: codec payloads (`graft.values.payloads`) and spilled JSON (`graft.plan.spilled`)."""

from __future__ import annotations

from typing import Any, BinaryIO, cast

from graft.plan.spilled import blob_reference
from graft.storage.blobs.directory import BlobDirectory, BlobWriter


class BlobPayloads:
    """A `PayloadStore` in a blob directory. The methods block, and raise StorageError."""

    def __init__(self, blobs: BlobDirectory) -> None:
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
