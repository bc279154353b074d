"""Authenticated encryption of immutable files, in constant memory and with random access::

    header   GRAFTEN1, length (u16), the file's random key as an encrypted record
    chunks   64 KiB of ciphertext and a tag; the last chunk is shorter, and may be only a tag

A chunk's nonce is its number, so reordering is detected. So is truncation, because only the last chunk is short.
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Any, BinaryIO, Final, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from graft.security.keys import STREAM_MAGIC
from graft.security.keys.cipher import NONCE_BYTES, TAG_BYTES, decryption_error

CHUNK_BYTES: Final = 64 << 10
STORED_CHUNK_BYTES: Final = CHUNK_BYTES + TAG_BYTES


class RecordCipher(Protocol):
    """A `Cipher` or `Envelopes`."""

    def encrypt(self, data: bytes, context: bytes = b"") -> bytes: ...

    def decrypt(self, record: bytes, context: bytes = b"") -> bytes: ...


class Encryptor:
    """An incremental encoder of one file, which consists of the results of each `update` and then of `finish`."""

    def __init__(self, cipher: RecordCipher) -> None:
        key = os.urandom(32)
        record = cipher.encrypt(key, STREAM_MAGIC)
        self._header = STREAM_MAGIC + len(record).to_bytes(2) + record
        self._cipher, self._numbers, self._pending = AESGCM(key), count(), b""

    def update(self, data: bytes) -> bytes:
        data = self._pending + data
        end = len(data) - len(data) % CHUNK_BYTES
        self._pending = data[end:]
        return b"".join(self._encrypt(data[start : start + CHUNK_BYTES]) for start in range(0, end, CHUNK_BYTES))

    def finish(self) -> bytes:
        return self._encrypt(self._pending)

    def _encrypt(self, chunk: bytes) -> bytes:
        header, self._header = self._header, b""
        return header + self._cipher.encrypt(next(self._numbers).to_bytes(NONCE_BYTES), chunk, None)


def encrypt_stream(cipher: RecordCipher, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield an encrypted file in non-empty chunks."""
    encryptor = Encryptor(cipher)
    yield from filter(None, map(encryptor.update, chunks))
    yield encryptor.finish()


def decrypt_stream(cipher: RecordCipher, file: BinaryIO, offset: int = 0) -> Iterator[bytes]:
    """Yield a buffered file's plaintext in non-empty chunks. It must be seekable if `offset` is given.

    Raises StoreCorrupt or KeyUnavailable.
    """
    file_cipher = AESGCM(cipher.decrypt(_read_header(file.read), STREAM_MAGIC))
    first, skip = divmod(offset, CHUNK_BYTES)
    if first:
        file.seek(first * STORED_CHUNK_BYTES, os.SEEK_CUR)
    for number in count(first):
        try:
            chunk = file_cipher.decrypt(number.to_bytes(NONCE_BYTES), file.read(STORED_CHUNK_BYTES), None)
        except InvalidTag:
            raise decryption_error("it was modified or truncated") from None
        if len(chunk) > skip:
            yield chunk[skip:]
        if len(chunk) < CHUNK_BYTES:
            return
        skip = 0


def _read_header(read: Callable[[int], bytes]) -> bytes:
    if read(len(STREAM_MAGIC)) != STREAM_MAGIC:
        raise decryption_error("its header is invalid")
    return read(int.from_bytes(read(2)))


def as_file(chunks: Iterable[bytes]) -> BinaryIO:
    """Return a buffered, unseekable file that reads from `chunks`."""
    return io.BufferedReader(_ChunkReader(chunks))


class _ChunkReader(io.RawIOBase):
    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks, self._rest = filter(None, chunks), memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        chunk = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(chunk))
        buffer[:size], self._rest = chunk[:size], chunk[size:]
        return size
