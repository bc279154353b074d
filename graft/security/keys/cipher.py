"""Authenticated encryption of records with AES-256-GCM::

    key id (8 bytes), nonce (12 bytes), ciphertext, tag (16 bytes)

Nonces count up from a random start in each process. Fully random nonces would limit a key to 2**32 records, and cost a
system call each.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Callable, Iterator, Mapping
from itertools import count
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from graft.errors import StoreCorrupt

ID_BYTES: Final = 8
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16
_PREFIX_BYTES: Final = ID_BYTES + NONCE_BYTES


class _Nonces:
    """The process's nonce counter."""

    def __init__(self) -> None:
        self.reseed()
        os.register_at_fork(after_in_child=self.reseed)

    def reseed(self) -> None:
        self.counter: Iterator[int] = count(int.from_bytes(os.urandom(NONCE_BYTES)) >> 1)


_nonces = _Nonces()


def derive(key: bytes, label: bytes) -> bytes:
    """Return an independent key for each `label`."""
    return hmac.digest(key, label, "sha256")


def key_id(key: bytes) -> bytes:
    return derive(key, b"id")[:ID_BYTES]


def decryption_error(detail: str = "it failed authentication") -> StoreCorrupt:
    return StoreCorrupt(f"encrypted data is damaged: {detail}", hint="restore it from a backup")


class Cipher:
    """A thread-safe set of keys by id, of which the last one encrypts. `refresh` is called to load an unknown key."""

    def __init__(self, keys: Mapping[bytes, bytes], refresh: Callable[[], None] = lambda: None) -> None:
        self._refresh = refresh
        self.update(keys)

    def update(self, keys: Mapping[bytes, bytes]) -> None:
        """Replace the keys after a rotation."""
        self._ciphers = {id: AESGCM(key) for id, key in keys.items()}
        self._active = next(reversed(self._ciphers.items()))

    def encrypt(self, data: bytes, context: bytes = b"") -> bytes:
        """Encrypt a record. Decrypting it requires the same `context`, which should identify its location."""
        id, cipher = self._active
        nonce = next(_nonces.counter).to_bytes(NONCE_BYTES)
        return id + nonce + cipher.encrypt(nonce, data, context)

    def decrypt(self, record: bytes, context: bytes = b"") -> bytes:
        """Decrypt a record. Raises StoreCorrupt."""
        id = record[:ID_BYTES]
        cipher = self._ciphers.get(id) or self._load(id)
        try:
            return cipher.decrypt(record[ID_BYTES:_PREFIX_BYTES], record[_PREFIX_BYTES:], context)
        except InvalidTag, ValueError:
            raise decryption_error() from None

    def _load(self, id: bytes) -> AESGCM:
        self._refresh()
        if id not in self._ciphers:
            raise decryption_error(f"its data key {id.hex()} is not in the keyring")
        return self._ciphers[id]
