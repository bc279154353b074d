"""Encryption of snapshot files, which members exchange as plaintext over TLS.

Transfers read and resume at arbitrary offsets, so this uses AES-CTR, which preserves them. Integrity comes from the
plaintext's SHA-256, which the receiver checks. Each file has a random key that only this process knows, so a restart
makes the file unreadable, and an incoming transfer starts over.
"""

from __future__ import annotations

import os

_BLOCK_BYTES = 16


class SnapshotCipher:
    """The keystream of one file. If not `enabled`, data passes through unchanged."""

    def __init__(self, enabled: bool) -> None:
        self._key = os.urandom(32) if enabled else None

    def apply(self, data: bytes, offset: int) -> bytes:
        """Encrypt or decrypt the bytes at `offset`."""
        if self._key is None:
            return data
        from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

        block, skip = divmod(offset, _BLOCK_BYTES)
        stream = Cipher(algorithms.AES(self._key), modes.CTR(block.to_bytes(_BLOCK_BYTES))).encryptor()
        stream.update(bytes(skip))
        return stream.update(data)
