"""The key for a data directory's blobs, step logs, spill files and search index.

Worker hosts read and write these files, so they are granted this key, which reveals neither the master key nor the
store's. Rotation rewraps it without replacing it, so running hosts and existing files are unaffected.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from graft.security.keys import keyring_of

if TYPE_CHECKING:
    from graft.security.keys.cipher import Cipher

_SUBDIRECTORIES: Final = ("files", "logs", "search")  # a worker user's blobs are in `files-UID`
_granted: Final[dict[Path, bytes]] = {}


def file_key(directory: Path | None) -> bytes:
    """Return the key for a subdirectory of a data directory, or b"" if it is not encrypted. Raises KeyUnavailable."""
    if directory is None or directory.name.partition("-")[0] not in _SUBDIRECTORIES:
        return b""
    if directory.parent in _granted:
        return _granted[directory.parent]
    keyring = keyring_of(directory.parent)
    return b"" if keyring is None else keyring.stable_key("files")


def grant_file_key(directory: Path | None, key: bytes) -> None:
    """Use `key` for `directory` and its siblings, in a process that cannot unlock the keyring."""
    if directory is not None:
        _granted[directory.parent] = key


def file_cipher(key: bytes) -> Cipher:
    from graft.security.keys.cipher import Cipher, derive, key_id

    return Cipher({key_id(key): derive(key, b"records")})
