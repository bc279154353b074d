"""Encrypted backups: a whole backup as one stream (`graft.keys.streams`), which the master key alone can decrypt.

A plaintext copy of the trailer follows, so that a client without the key can report the number of artifacts.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from graft.errors import KeyUnavailable
from graft.keys import STREAM_MAGIC, keyring_of, settings_from_environment
from graft.maintenance.backup_format import TRAILER_BYTES

_READ_BYTES = 1 << 20


class BackupEncoder:
    """An encoder that encrypts a backup if the data directory is encrypted, or will be at its next start."""

    def __init__(self, data: Path | None) -> None:
        self._encryptor = None
        if data is not None and (keyring := keyring_of(data)) is not None:
            from graft.keys.streams import Encryptor

            self._encryptor = Encryptor(keyring.envelopes)
        elif (settings := settings_from_environment()) is not None:
            from graft.keys.envelopes import Envelopes
            from graft.keys.streams import Encryptor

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
        from graft.keys.streams import as_file

        yield as_file(_decrypt(path, file))


def _decrypt(path: Path, file: BinaryIO) -> Iterator[bytes]:
    from graft.keys.envelopes import Envelopes
    from graft.keys.streams import as_file, decrypt_stream

    end = os.fstat(file.fileno()).st_size - TRAILER_BYTES
    stream = as_file(file.read(min(_READ_BYTES, end - offset)) for offset in range(0, end, _READ_BYTES))
    try:
        yield from decrypt_stream(Envelopes(settings_from_environment()), stream)
    except KeyUnavailable as error:
        raise KeyUnavailable(f"cannot decrypt {path}: {error.message}", hint=error.hint) from None
