"""Encryption at rest for the secret params of runs.

AES-SIV (RFC 5297) is used rather than AES-GCM because it is deterministic: a retried start produces the same ciphertext
and is recognized as a duplicate. The associated data binds a ciphertext to its run and param.

The key is derived from `security.secrets_key`, which all members share, or from `secrets.key` in the data directory,
which a standalone engine creates on first use.
"""

from __future__ import annotations

import base64
import hashlib
import os
import secrets
from pathlib import Path
from typing import Any, Final

import msgspec

from graft.errors import ExpressionError, StorageError, UsageError
from graft.platform.disks import sync_file
from graft.platform.files import sync_directory

KEY_FILE: Final = "secrets.key"  # in a data directory
ENCRYPTED_KEY: Final = "$sealed"
NO_KEY_HINT: Final = "set `security.secrets_key` to the same value on every member, or use a declared secret"


class SecretCipher:
    """A cipher for secret params, with lazily loaded keys.

    Keys come from the `configured` string, if any, and from `file`. With `create_key`, a missing file is created when a
    key is needed.
    """

    def __init__(self, configured: str = "", file: Path | None = None, *, create_key: bool = False) -> None:
        self._configured, self._file, self._create_key = configured, file, create_key
        self._keys: list[Any] | None = None

    @classmethod
    def ephemeral(cls) -> SecretCipher:
        """Create a cipher with a random key that is never stored."""
        return cls(secrets.token_hex(32))

    def encrypt(self, value: Any, context: str) -> dict[str, str]:
        """Encrypt a JSON value. Raises UsageError if there is no key, or StorageError if the key file is unusable."""
        keys = self._load_keys(create=self._create_key and not self._configured)
        if not keys or not (self._configured or self._create_key):
            raise UsageError("cannot store a secret param: no encryption key is configured", hint=NO_KEY_HINT)
        ciphertext = keys[0].encrypt(msgspec.json.encode(value), [context.encode()])
        return {ENCRYPTED_KEY: base64.b64encode(ciphertext).decode()}

    def decrypt(self, value: Any, context: str) -> Any:
        """Decrypt `value`, passing legacy plaintext values through. Raises ExpressionError if no key matches."""
        if not (isinstance(value, dict) and value.keys() == {ENCRYPTED_KEY}):
            return value
        from cryptography.exceptions import InvalidTag

        ciphertext = base64.b64decode(value[ENCRYPTED_KEY])
        for key in self._load_keys():
            try:
                return msgspec.json.decode(key.decrypt(ciphertext, [context.encode()]))
            except InvalidTag:
                continue
        hint = f"it was encrypted with a different `security.secrets_key`, or another data directory's {KEY_FILE}"
        raise ExpressionError("cannot decrypt a secret param on this worker", hint=hint)

    def _load_keys(self, *, create: bool = False) -> list[Any]:
        """Return all keys, starting with the one used for encryption."""
        if self._keys is None or (create and not self._keys):
            from cryptography.hazmat.primitives.ciphers.aead import AESSIV

            passphrases = [self._configured, self._read_key_file(create=create)]
            self._keys = [
                AESSIV(hashlib.sha512(b"graft secrets\0" + text.encode()).digest()) for text in passphrases if text
            ]
        return self._keys

    def _read_key_file(self, *, create: bool) -> str:
        if self._file is None:
            return ""
        try:
            return self._file.read_text().strip()
        except FileNotFoundError:
            return make_key_file(self._file) if create else ""
        except (OSError, UnicodeDecodeError) as error:
            raise StorageError(f"{self._file} cannot be read: {error}") from None


def make_key_file(file: Path) -> str:
    """Write a new key to `file`, readable only by its owner, and sync it; or return the existing one.

    Raises StorageError.
    """
    text = secrets.token_hex(32)
    new = file.with_name(f"{file.name}.{os.getpid()}.new")
    try:
        descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            os.write(descriptor, text.encode() + b"\n")
            sync_file(descriptor)
        finally:
            os.close(descriptor)
        try:
            os.link(new, file)
        except FileExistsError:
            text = file.read_text().strip()
        finally:
            os.unlink(new)
        sync_directory(file.parent)  # losing the key would lose everything encrypted with it
    except OSError as error:
        raise StorageError(f"{file} cannot be written: {error.strerror or error}") from None
    return text
