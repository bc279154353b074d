"""The record of boots whose bundle copies are intact after a reboot.

A copy's name ends with the id of the boot in which it was unpacked. It keeps that name, since results and files may
hold its path. `DATA/synced-boots` lists the boots whose copies have been synced ever since. A member that does not sync
limits that list to the current boot, because its steps may change any of those copies.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from graft.platform.disks import sync_file
from graft.platform.file_sync import sync_file_system
from graft.platform.files import sync_directory
from graft.storage.directory import BUNDLES

FILE: Final = "synced-boots"
MAX_BOOTS: Final = 1000


class _Record(msgspec.Struct, frozen=True):
    boots: tuple[str, ...] = ()  # newest first
    only_during: str = ""  # the boot after which none of them can be trusted


def trusted_boots(data: Path, boot: str, *, is_syncing: bool) -> tuple[str, ...]:
    """Return the boots whose copies are intact, starting with this one. Call this before any step uses a copy.

    It blocks. Raises OSError.
    """
    stored = _Record()
    with suppress(FileNotFoundError, msgspec.DecodeError):
        stored = msgspec.json.decode((data / FILE).read_bytes(), type=_Record)
    earlier = stored.boots if stored.only_during in ("", boot) else ()
    boots = tuple(dict.fromkeys((boot, *earlier)))[:MAX_BOOTS]
    record = _Record(boots, "" if is_syncing else boot)
    if record == stored or not (is_syncing or stored.boots):
        return boots
    if is_syncing and (data / BUNDLES).exists():  # Release 0.7.0 or a member that did not sync may have left copies.
        sync_file_system(data)
    unfinished = data / f".{FILE}.new"
    with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(msgspec.json.encode(record))
        file.flush()
        sync_file(file.fileno())
    os.replace(unfinished, data / FILE)
    sync_directory(data)
    return boots
