"""The backup file format.

::

    GRAFT-BACKUP 1 {JSON}   applied index, writer's release, cluster version, whether artifacts follow
    state                   checksummed blocks, as in `graft.storage.snapshot_format`
    each artifact           SHA-256 (32 bytes), then chunks of length (u32) and bytes, ending with an empty chunk
    trailer                 32 zero bytes, counts of included and missing artifacts (u64 each), GRAFTEND

Artifacts come last so that older releases can restore the rest. Their hashes reveal corruption and truncation.

An encrypted backup is one stream (`graft.security.keys.streams`), which the master key alone can decrypt. A plaintext
copy of the trailer follows, so that a client without the key can report the number of artifacts.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256 as new_sha256
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final

from attrs import frozen

from graft.errors import KeyUnavailable, StorageError, StoreCorrupt
from graft.interfaces import BlobStore
from graft.security.keys import STREAM_MAGIC, keyring_of, settings_from_environment

MAGIC: Final = b"GRAFT-BACKUP 1 "
MAX_CHUNK_BYTES: Final = 16 << 20  # bounds the allocation that a corrupt length can cause

_HASH_BYTES: Final = 32
_LENGTH = Struct(">I")
_TRAILER = Struct(">32xQQ8s")
TRAILER_BYTES: Final = _TRAILER.size
_TRAILER_MAGIC: Final = b"GRAFTEND"

_READ_BYTES = 1 << 20


@frozen
class FileCounts:
    """The numbers of artifacts included in and missing from a backup."""

    files: int
    missing: int


class FileWriter:
    """An encoder for a backup's artifacts, read from `blobs` or else from `shared`."""

    def __init__(self, blobs: BlobStore, shared: BlobStore | None = None) -> None:
        self._blobs, self._shared = blobs, shared
        self._files = self._missing = 0

    def chunks(self, sha256: str) -> Iterator[bytes]:
        """Yield the encoded chunks of one file, or nothing if it is missing."""
        digest, head = new_sha256(), bytes.fromhex(sha256)
        blobs = self._blobs if self._shared is None or self._blobs.has(sha256) else self._shared
        try:
            for chunk in blobs.read(sha256):
                digest.update(chunk)
                yield head + _LENGTH.pack(len(chunk)) + chunk
                head = b""
        except StorageError:
            digest.update(b"cut short")
        is_intact = digest.hexdigest() == sha256
        self._files += is_intact
        self._missing += not is_intact
        if is_intact or not head:
            yield head + _LENGTH.pack(0)

    def trailer(self) -> bytes:
        return _TRAILER.pack(self._files, self._missing, _TRAILER_MAGIC)


def read_files(read: Callable[[int], bytes]) -> Iterator[tuple[str, Iterator[bytes]]]:
    """Yield `(hash, chunks)` for each artifact. Advancing discards any unread chunks. Raises StoreCorrupt."""
    while any(name := _read_exactly(read, _HASH_BYTES)):
        content = _read_chunks(read)
        yield name.hex(), content
        for _ in content:
            pass
    _read_exactly(read, _TRAILER.size - _HASH_BYTES)


def _read_chunks(read: Callable[[int], bytes]) -> Iterator[bytes]:
    while length := _LENGTH.unpack(_read_exactly(read, _LENGTH.size))[0]:
        if length > MAX_CHUNK_BYTES:
            raise StoreCorrupt("an artifact chunk is too long")
        yield _read_exactly(read, length)


def _read_exactly(read: Callable[[int], bytes], count: int) -> bytes:
    data = read(count)
    if len(data) < count:
        raise StoreCorrupt("the backup is truncated")
    return data


def read_file_counts(file: Path) -> FileCounts | None:
    """Read the trailer, or return None if the backup has no artifacts."""
    with open(file, "rb") as backup:
        if backup.seek(0, os.SEEK_END) < _TRAILER.size:
            return None
        backup.seek(-_TRAILER.size, os.SEEK_END)
        files, missing, magic = _TRAILER.unpack(backup.read())
    return FileCounts(files, missing) if magic == _TRAILER_MAGIC else None


class BackupEncoder:
    """An encoder that encrypts a backup if the data directory is encrypted, or will be at its next start."""

    def __init__(self, data: Path | None) -> None:
        self._encryptor = None
        if data is not None and (keyring := keyring_of(data)) is not None:
            from graft.security.keys.streams import Encryptor

            self._encryptor = Encryptor(keyring.envelopes)
        elif (settings := settings_from_environment()) is not None:
            from graft.security.keys.keyring import Envelopes
            from graft.security.keys.streams import Encryptor

            self._encryptor = Encryptor(Envelopes.with_new_key(settings))

    def update(self, chunk: bytes) -> bytes:
        return chunk if self._encryptor is None else self._encryptor.update(chunk)

    def finish(self, trailer: bytes = b"") -> bytes:
        """Return the rest of the file. A backup without artifacts has no `trailer`."""
        if self._encryptor is None:
            return trailer
        return self._encryptor.update(trailer) + self._encryptor.finish() + (trailer or bytes(TRAILER_BYTES))


def is_encrypted_backup(path: Path) -> bool:
    with open(path, "rb") as file:
        return file.read(len(STREAM_MAGIC)) == STREAM_MAGIC


@contextmanager
def open_backup(path: Path) -> Iterator[BinaryIO]:
    """Open a backup's plaintext, with the master key from the environment. Reads may raise StorageError."""
    with open(path, "rb") as file:
        if not is_encrypted_backup(path):
            yield file
            return
        from graft.security.keys.streams import as_file

        yield as_file(_decrypt(path, file))


def _decrypt(path: Path, file: BinaryIO) -> Iterator[bytes]:
    from graft.security.keys.keyring import Envelopes
    from graft.security.keys.streams import as_file, decrypt_stream

    end = os.fstat(file.fileno()).st_size - TRAILER_BYTES
    stream = as_file(file.read(min(_READ_BYTES, end - offset)) for offset in range(0, end, _READ_BYTES))
    try:
        yield from decrypt_stream(Envelopes(settings_from_environment()), stream)
    except KeyUnavailable as error:
        raise KeyUnavailable(f"cannot decrypt {path}: {error.message}", hint=error.hint) from None
