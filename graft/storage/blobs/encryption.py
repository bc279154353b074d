"""Encrypted blobs, in the format of `graft.security.keys.streams`. A blob's name is the hash of its plaintext."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO

from graft.security.keys import STREAM_MAGIC
from graft.security.keys.cipher import TAG_BYTES, decryption_error, key_id
from graft.security.keys.file_keys import file_cipher
from graft.security.keys.streams import CHUNK_BYTES, STORED_CHUNK_BYTES, Encryptor, decrypt_stream


class BlobCipher:
    """The cipher of one blob store."""

    def __init__(self, key: bytes) -> None:
        self.records = file_cipher(key)
        empty = self.encryptor().finish()
        self._header_bytes = len(empty) - TAG_BYTES
        self._prefix = empty[: len(STREAM_MAGIC) + 2] + key_id(key)

    def encryptor(self) -> Encryptor:
        return Encryptor(self.records)

    def has_encrypted(self, file: BinaryIO) -> bool:
        """Return whether a file names this key. The magic alone would also match a user's encrypted backup."""
        return os.pread(file.fileno(), len(self._prefix), 0) == self._prefix

    def open(self, file: BinaryIO) -> BinaryIO:
        """Return a seekable view of the plaintext, which owns `file`. This and its reads raise StoreCorrupt."""
        chunks, rest = divmod(file.seek(0, os.SEEK_END) - self._header_bytes, STORED_CHUNK_BYTES)
        if chunks < 0 or rest < TAG_BYTES:
            raise decryption_error("it was truncated")

        def read_from(offset: int) -> Iterator[bytes]:
            file.seek(0)
            return decrypt_stream(self.records, file, offset)

        return seekable_file(read_from, chunks * CHUNK_BYTES + rest - TAG_BYTES, file.close)


def seekable_file(
    read_from: Callable[[int], Iterator[bytes]], size: int, close: Callable[[], None] = lambda: None
) -> BinaryIO:
    """Return a buffered file, given a function that yields its non-empty chunks from any offset."""
    return io.BufferedReader(_SeekableReader(read_from, size, close))


class _SeekableReader(io.RawIOBase):
    def __init__(self, read_from: Callable[[int], Iterator[bytes]], size: int, close: Callable[[], None]) -> None:
        self._read_from, self._size, self._close = read_from, size, close
        self._position, self._rest = 0, memoryview(b"")
        self._chunks: Iterator[bytes] | None = None

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        position = max(0, offset + (0, self._position, self._size)[whence])
        if position != self._position:
            self._position, self._rest, self._chunks = position, memoryview(b""), None
        return position

    def readinto(self, buffer: Any) -> int:
        if not self._rest:
            # A generator that has raised must not be reused, as it would report the end of the file.
            chunks, self._chunks = self._chunks or self._read_from(min(self._position, self._size)), None
            self._rest, self._chunks = memoryview(next(chunks, b"")), chunks
        size = min(len(buffer), len(self._rest))
        buffer[:size], self._rest = self._rest[:size], self._rest[size:]
        self._position += size
        return size

    def close(self) -> None:
        self._close()
        super().close()
