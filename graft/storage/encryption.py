"""Encryption of log entries and state values, above the checksums, so that checks and compaction need no key.

Each record is bound to its location. State keys stay plaintext to preserve their order; they hold numbers, member and
token ids, and hashes. So does the hard state.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import TYPE_CHECKING

from msgspec.structs import replace

from graft.interfaces import Change, LogEntry, Store, Switch, WriteBatch
from graft.storage.directory import ENCRYPTED_FORMAT, Layout, read_format

if TYPE_CHECKING:
    from graft.security.keys.keyring import Keyring

COPY_BATCH_BYTES = 8 << 20
_position = Struct(">QQ").pack


class StoreCipher:
    """The cipher for a store's records. Decryption raises StoreCorrupt."""

    def __init__(self, keyring: Keyring) -> None:
        self._log, self._state = keyring.cipher("log"), keyring.cipher("state")

    def encrypt_batch(self, batch: WriteBatch) -> WriteBatch:
        return replace(
            batch,
            entries=batch.entries and self._encrypt_entries(batch.entries),
            repaired=batch.repaired and self._encrypt_entries(batch.repaired),
            changes=batch.changes and self._encrypt_changes(batch.changes),
            staging=batch.staging and self._encrypt_changes(batch.staging),
        )

    def _encrypt_entries(self, entries: Sequence[LogEntry]) -> list[LogEntry]:
        encrypt = self._log.encrypt
        return [replace(entry, data=encrypt(entry.data, _position(entry.index, entry.term))) for entry in entries]

    def _encrypt_changes(self, changes: Sequence[Change]) -> list[Change]:
        encrypt, latest = self._state.encrypt, {(table, key): value for table, key, value in changes}
        return [
            (table, key, None if value is None else encrypt(value, table.encode() + key))
            for (table, key), value in latest.items()
        ]

    def decrypt_entries(self, entries: Sequence[LogEntry]) -> list[LogEntry]:
        decrypt = self._log.decrypt
        return [replace(entry, data=decrypt(entry.data, _position(entry.index, entry.term))) for entry in entries]

    def decrypt_value(self, table: str, key: bytes, value: bytes) -> bytes:
        return self._state.decrypt(value, table.encode() + key)


def store_cipher(layout: Layout) -> StoreCipher | None:
    """Return the cipher of an encrypted store, or None for a plaintext one. Raises KeyUnavailable."""
    if read_format(layout) != ENCRYPTED_FORMAT:
        return None
    from graft.security.keys.keyring import unlocked_keyring

    return StoreCipher(unlocked_keyring(layout.root))


def copy_store(source: Store, target: Store) -> None:
    """Copy the log, the hard state and the state to an empty store."""
    bounds = source.bounds()
    target.commit(WriteBatch(hard_state=source.hard_state(), switch=Switch(bounds.first - 1, bounds.purged_term)))
    while entries := source.entries(target.bounds().last + 1, bounds.last, COPY_BATCH_BYTES):
        target.commit(WriteBatch(entries=entries))
    rows, size = list[Change](), 0
    with source.dump() as dump:
        for table, key, value in dump.rows:
            rows.append((table, key, value))
            size += len(key) + len(value)
            if size >= COPY_BATCH_BYTES:
                target.commit(WriteBatch(changes=rows))
                rows, size = [], 0
    target.commit(WriteBatch(changes=rows, applied=bounds.applied))
