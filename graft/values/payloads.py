"""The binary content of opaque values: inline if it is small, and otherwise streamed to a store."""

from __future__ import annotations

import base64
import io
from collections.abc import Sequence
from typing import Any, BinaryIO, Final, Protocol

from graft.plan.tags import Body

INLINE_BYTES: Final = 4096
_SCAN_BYTES: Final = 1 << 20


class PayloadStore(Protocol):
    """Storage for payloads. The methods may block."""

    def create(self) -> BinaryIO:
        """Open a new file. The caller only writes to it, then commits it or, after an error, closes it."""

    def commit(self, file: BinaryIO) -> Any:
        """Close and store a file from `create`, and return a JSON reference to it."""

    def open(self, reference: Any) -> BinaryIO:
        """Open a stored payload as a seekable file."""


class PayloadWriter(io.RawIOBase):
    """The file that a codec writes to. Without a store, every payload is inline."""

    def __init__(self, store: PayloadStore | None, secrets: Sequence[bytes] = ()) -> None:
        self._store, self._secrets = store, secrets
        self._inline = bytearray()
        self._file: BinaryIO | None = None
        self._size = 0
        self._tail = b""  # a secret may span two writes
        self.store_error: Exception | None = None  # a library may replace it with its own exception

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._size

    def write(self, data: Any) -> int:
        chunk = memoryview(data)
        if not chunk.nbytes:
            return 0
        chunk = chunk.cast("B") if chunk.c_contiguous else memoryview(chunk.tobytes("A"))
        if self._secrets:
            for start in range(0, len(chunk), _SCAN_BYTES):
                window = self._tail + chunk[start : start + _SCAN_BYTES]
                if any(secret in window for secret in self._secrets):
                    raise ValueError("it contains a secret, which cannot be redacted from binary data")
                self._tail = window[-max(map(len, self._secrets)) :]
        self._size += len(chunk)
        try:
            self._append(chunk)
        except Exception as error:
            self.store_error = error
            raise
        return len(chunk)

    def _append(self, chunk: memoryview) -> None:
        if self._file is None and self._store is not None and self._size > INLINE_BYTES:
            self._file = self._store.create()
            self._file.write(self._inline)
        if self._file is None:
            self._inline += chunk
        else:
            self._file.write(chunk)

    def commit(self) -> Body:
        """Return the fields of the tag that locate the payload."""
        if self._store is None or self._file is None:
            return {"data": base64.b64encode(self._inline).decode()}
        file, self._file = self._file, None
        return {"blob": self._store.commit(file)}

    def discard(self) -> None:
        """Close the file, unless it was committed."""
        if self._file is not None:
            self._file.close()
