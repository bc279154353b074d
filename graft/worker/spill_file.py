"""An anonymous temporary file to which large queued values are spilled. It is never synced."""

from __future__ import annotations

import errno
import os
import tempfile
from pathlib import Path
from typing import IO, Final, NamedTuple

from graft.errors import StoreCorrupt
from graft.security.keys.file_keys import file_cipher

MIN_SPILL_BYTES: Final = 16 << 10  # smaller values are not worth spilling


class SpilledValue(NamedTuple):
    offset: int
    size: int


class SpillFile:
    """A spill file in `directory`, which exists only while it holds values. None disables spilling."""

    def __init__(self, directory: Path | None, key: bytes = b"") -> None:
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._count = 0
        self._cipher = file_cipher(key) if key else None

    def put(self, value: bytes) -> SpilledValue | None:
        """Spill `value`, or return None if it is too small or cannot be written."""
        if len(value) < MIN_SPILL_BYTES or self._directory is None:
            return None
        if self._cipher is not None:
            value = self._cipher.encrypt(value)
        try:
            if self._file is None:
                self._directory.mkdir(exist_ok=True)
                self._file = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115
            offset = self._file.tell()
            if self._file.write(value) == len(value):
                self._count += 1
                return SpilledValue(offset, len(value))
        except OSError:
            pass
        self._close_if_empty()
        return None

    def take(self, spilled: SpilledValue) -> bytes:
        """Read back a value. Call this only once per value. Raises OSError."""
        assert self._file is not None, "the spill file is empty"
        self._count -= 1
        try:
            value = os.pread(self._file.fileno(), spilled.size, spilled.offset)
            return value if self._cipher is None else self._cipher.decrypt(value)
        except StoreCorrupt as error:
            raise OSError(errno.EIO, error.message) from None
        finally:
            self._close_if_empty()

    def _close_if_empty(self) -> None:
        if self._file is not None and not self._count:
            self._file.close()
            self._file = None
