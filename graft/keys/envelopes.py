"""Records that the master key alone can decrypt, for backups and objects that leave their data directory::

length (u16), wrapped data key, record (`cipher.py`)
"""

from __future__ import annotations

import os

from graft.config.encryption import EncryptionSettings
from graft.keys.cipher import ID_BYTES, Cipher, decryption_error, derive, key_id
from graft.keys.master import unwrap, wrap


class Envelopes:
    """A cipher whose records carry their wrapped data key. Decrypting may block, once for each unknown data key."""

    def __init__(self, settings: EncryptionSettings | None) -> None:
        self._settings = settings
        self._ciphers: dict[bytes, Cipher] = {}
        self._active: tuple[bytes, Cipher] | None = None

    @classmethod
    def with_new_key(cls, settings: EncryptionSettings) -> Envelopes:
        """Return a cipher with a data key that only its records store. Raises KeyUnavailable."""
        envelopes, key = cls(settings), os.urandom(32)
        envelopes.activate(key, *wrap(settings, [key]))
        return envelopes

    def add(self, key: bytes) -> Cipher:
        """Make a data key available for decryption."""
        id = key_id(key)
        return self._ciphers.setdefault(id, Cipher({id: derive(key, b"envelopes")}))

    def activate(self, key: bytes, wrapped: str) -> None:
        """Encrypt with this data key from now on."""
        self._active = len(wrapped).to_bytes(2) + wrapped.encode(), self.add(key)

    def encrypt(self, data: bytes, context: bytes = b"") -> bytes:
        assert self._active is not None, "encryption needs an active key"
        prefix, cipher = self._active
        return prefix + cipher.encrypt(data, context)

    def decrypt(self, record: bytes, context: bytes = b"") -> bytes:
        """Decrypt a record from any member. Raises KeyUnavailable or StoreCorrupt."""
        end = 2 + int.from_bytes(record[:2])
        cipher = self._ciphers.get(record[end : end + ID_BYTES])
        if cipher is None:
            wrapped = record[2:end].decode(errors="replace")
            if end >= len(record) or not (wrapped.isascii() and wrapped.isprintable()):
                raise decryption_error("its header is invalid")
            cipher = self.add(*unwrap(self._settings, [wrapped]))
        return cipher.decrypt(record[end:], context)
