"""Inspection and rotation of one data directory's keys."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from graft.api.membership import KeyStatus
from graft.errors import RunConflict, StorageError
from graft.security.keys import keyring_of
from graft.storage.directory import ENCRYPTED_FORMAT, Layout, read_format
from graft.storage.failures import translate
from graft.storage.lock import lock_anonymously

if TYPE_CHECKING:
    from graft.storage.blobs.objects import ObjectBlobs

ENABLE_HINT: Final = "set `encryption.key_file` (GRAFT_ENCRYPTION__KEY_FILE); the next start encrypts the directory"


def key_status(data: Path | None, member: str) -> KeyStatus:
    """Describe a directory's keys. This needs no master key. Raises StorageError."""
    if data is None or read_format(Layout(data)) != ENCRYPTED_FORMAT:
        return KeyStatus(member)
    from graft.security.keys.keyring import read_keys
    from graft.security.keys.master import master_key_name

    keys = read_keys(data)
    return KeyStatus(member, master_key_name(keys[-1].wrapped), keys[-1].id, len(keys), keys[-1].created_at)


def rotate_offline(data: Path) -> KeyStatus:
    """Rotate the keys of a directory that is not in use. Raises RunConflict or StorageError."""
    try:
        with lock_anonymously(Layout(data).lock):
            return _rotate(data, str(data), None)
    except OSError as error:
        raise translate(error, data) from error


def _rotate(data: Path | None, member: str, objects: ObjectBlobs | None) -> KeyStatus:
    if data is None or not key_status(data, member).master_key or (keyring := keyring_of(data)) is None:
        raise RunConflict(f"{member} is not encrypted", hint=ENABLE_HINT)
    keyring.rotate()
    if objects is not None:
        objects.rewrap_key()
    return key_status(data, member)


class MemberKeys:
    """The key operations of the process that owns `data`."""

    def __init__(self, data: Path | None, member: str, objects: ObjectBlobs | None = None) -> None:
        self._data, self._member, self._objects = data, member, objects

    async def status(self) -> KeyStatus:
        return await trio.to_thread.run_sync(key_status, self._data, self._member)

    async def rotate(self) -> KeyStatus:
        try:
            return await trio.to_thread.run_sync(_rotate, self._data, self._member, self._objects)
        except StorageError as error:  # the member itself is healthy, so clients must not fail over
            raise RunConflict(error.message, hint=error.hint) from error
