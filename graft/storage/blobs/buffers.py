"""Blobs in memory, for a client that has to work without a writable disk."""

from __future__ import annotations

import hashlib
import io
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from graft.errors import StoreCorrupt
from graft.interfaces import Blob
from graft.storage.blobs.directory import BlobDirectory

Blobs = Path | dict[str, bytes]
"""A blob directory, or the contents of blobs by their hashes."""


def open_blobs(blobs: Blobs) -> BlobDirectory | BlobBuffers:
    return BlobBuffers(blobs) if isinstance(blobs, dict) else BlobDirectory(blobs)


class BlobBuffers:
    """The methods of `BlobDirectory` that read and write blobs, over a dict."""

    def __init__(self, contents: dict[str, bytes]) -> None:
        self._contents = contents

    def put(self, chunks: Iterable[bytes]) -> Blob:
        writer = self.create()
        writer.writelines(chunks)
        return writer.commit()

    def create(self) -> _Writer:
        return _Writer(self._contents)

    def open(self, sha256: str) -> BinaryIO:
        if sha256 not in self._contents:
            raise StoreCorrupt(f"the blob {sha256} is missing")
        return io.BytesIO(self._contents[sha256])

    def read(self, sha256: str) -> Iterator[bytes]:
        yield self.open(sha256).read()

    def has(self, sha256: str) -> bool:
        return sha256 in self._contents

    def hashes(self) -> list[str]:
        return sorted(self._contents)


class _Writer(io.BytesIO):
    def __init__(self, contents: dict[str, bytes]) -> None:
        super().__init__()
        self._contents = contents

    def commit(self, sha256: str = "") -> Blob:
        """Store the blob and close the writer. Raises StoreCorrupt if `sha256` is given and does not match."""
        with self:
            data = self.getvalue()
        actual = hashlib.sha256(data).hexdigest()
        if sha256 and sha256 != actual:
            raise StoreCorrupt(f"the blob {sha256} arrived damaged")
        self._contents[actual] = data
        return Blob(sha256=actual, size=len(data))
