"""The names by which Graft recognizes encryption without loading a cipher."""

from __future__ import annotations

from typing import Final

KEYRING_FILE: Final = "keys.json"
ENVIRONMENT_PREFIX: Final = "GRAFT_ENCRYPTION__"
STREAM_MAGIC: Final = b"GRAFTEN1"  # starts every file that `streams.py` writes
