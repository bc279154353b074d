"""Envelope encryption at rest: a master key wraps data keys, which encrypt everything in a data directory.

Each directory has its own data keys, so rotation needs no agreement between members, and they can enable encryption one
at a time. Members share only the master key. See `docs/internals/storage-format.md`.

This module is imported at start-up, so it loads the rest only if encryption is in use.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from graft.security.keys.names import ENVIRONMENT_PREFIX, KEYRING_FILE, STREAM_MAGIC

if TYPE_CHECKING:
    from graft.config.encryption import EncryptionSettings
    from graft.security.keys.keyring import Keyring

__all__ = ["KEYRING_FILE", "STREAM_MAGIC", "awaits_encryption", "keyring_of", "settings_from_environment"]


def keyring_of(data: Path) -> Keyring | None:
    """Return the keyring of a data directory, or None if it is not encrypted.

    A process unlocks a keyring once, using the environment unless `open_store` was given settings. That may block, and
    raises KeyUnavailable if the master key is missing or wrong.
    """
    if not (data / KEYRING_FILE).exists():
        return None
    from graft.security.keys.keyring import unlocked_keyring

    return unlocked_keyring(data)


def settings_from_environment() -> EncryptionSettings | None:
    """Return the `GRAFT_ENCRYPTION__*` settings, or None if there are none. Raises InvalidConfig."""
    if not any(name.startswith(ENVIRONMENT_PREFIX) for name in os.environ):
        return None
    from graft.security.keys.master import read_settings

    return read_settings(os.environ)


def awaits_encryption(data: Path) -> bool:
    """Return whether the environment names a master key, but the directory does not use it yet."""
    return settings_from_environment() is not None and not (data / KEYRING_FILE).exists()
