"""A data directory's keyring: its data keys, stored in `keys.json` wrapped by the master key.

Only the directory's owner writes the file, by atomic replacement. Keys are never removed, and a key is durable before
it is used, so a crash during a rotation loses nothing. Other processes reload the file when they meet an unknown key.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from threading import RLock
from typing import Annotated

import msgspec

from graft.config.encryption import EncryptionSettings
from graft.errors import KeyUnavailable, StorageError
from graft.platform.disks import sync_file
from graft.platform.files import read_file, sync_directory
from graft.security.keys.cipher import ID_BYTES, Cipher, decryption_error, derive, key_id
from graft.security.keys.master import read_settings, unwrap, wrap
from graft.security.keys.names import KEYRING_FILE


class Envelopes:
    """A cipher whose records carry their wrapped data key. Decrypting may block, once for each unknown data key.

    The master key alone can decrypt them, which suits backups and objects that leave their data directory::

        length (u16), wrapped data key, record (`cipher.py`)
    """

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


class StoredKey(msgspec.Struct, frozen=True):
    """A wrapped data key. `created_at` is in milliseconds since the Unix epoch."""

    id: str
    created_at: int
    wrapped: str


class _Document(msgspec.Struct, frozen=True):
    keys: Annotated[list[StoredKey], msgspec.Meta(min_length=1)]  # the last one is active


_decode_document = msgspec.json.Decoder(_Document).decode
_unlocked: dict[Path, Keyring] = {}


class Keyring:
    """The unwrapped data keys of a directory. Methods are thread-safe.

    Attributes:
        envelopes: The cipher for data that must be readable without this directory.
        stored: The wrapped keys, oldest first.
    """

    def __init__(self, data: Path, settings: EncryptionSettings | None) -> None:
        self._data, self._settings = data.absolute(), settings
        self._keys: list[bytes] = []
        self._ciphers: dict[str, Cipher] = {}
        self._file_lock = RLock()  # held while calling the provider
        self._keys_lock = RLock()  # never held while blocking
        self.envelopes = Envelopes(settings)
        self.stored: list[StoredKey] = []

    def cipher(self, purpose: str) -> Cipher:
        """Return the cipher for one kind of data. It has dedicated keys, and follows rotations."""
        with self._keys_lock:
            if purpose not in self._ciphers:
                self._ciphers[purpose] = Cipher(self._derive(purpose), self.reload)
            return self._ciphers[purpose]

    def stable_key(self, purpose: str) -> bytes:
        """Return a key that rotation does not change, for keyed hashes."""
        return derive(self._keys[0], b"stable " + purpose.encode())

    def _derive(self, purpose: str) -> dict[bytes, bytes]:
        return {key_id(key): derive(key, b"cipher " + purpose.encode()) for key in self._keys}

    def establish(self, *, create: bool = True) -> bool:
        """Load or `create` the keys, and make this the process's keyring. Return whether they were created."""
        is_new = create and not (self._data / KEYRING_FILE).exists()
        if is_new:
            self.rotate()
        else:
            self.reload()
        _unlocked[self._data.resolve()] = self
        return is_new

    def reload(self) -> None:
        """Unwrap the stored keys if they have changed. Raises KeyUnavailable."""
        with self._file_lock:
            stored = read_keys(self._data)
            if stored == self.stored:
                return
            try:
                keys = unwrap(self._settings, [key.wrapped for key in stored])
            except KeyUnavailable as error:
                raise KeyUnavailable(f"cannot decrypt {self._data}: {error.message}", hint=error.hint) from None
            self._install(stored, keys)

    def rotate(self) -> None:
        """Add a data key, and wrap all of them with the current master key. Raises StorageError.

        The caller must own the directory.
        """
        with self._file_lock:
            if (self._data / KEYRING_FILE).exists():
                self.reload()  # a previous owner may have added keys
            keys = [*self._keys, os.urandom(32)]
            times = [*(key.created_at for key in self.stored), time.time_ns() // 1_000_000]
            wrapped = wrap(self._settings or EncryptionSettings(), keys)
            stored = [
                StoredKey(key_id(key).hex(), at, text) for key, at, text in zip(keys, times, wrapped, strict=True)
            ]
            _write_keys(self._data, stored)
            self._install(stored, keys)

    def _install(self, stored: list[StoredKey], keys: list[bytes]) -> None:
        with self._keys_lock:
            self.stored, self._keys = stored, keys
            for purpose, cipher in self._ciphers.items():
                cipher.update(self._derive(purpose))
            for key in keys:
                self.envelopes.add(key)
            self.envelopes.activate(keys[-1], stored[-1].wrapped)


def open_keyring(data: Path, settings: EncryptionSettings | None, *, create: bool = False) -> Keyring:
    """Unlock a directory's keyring for this process. Only its owner may `create` one. Raises StorageError."""
    keyring = Keyring(data, settings)
    keyring.establish(create=create)
    return keyring


def prepare_keyring(data: Path, settings: EncryptionSettings | None) -> Keyring:
    """Check the master key without changing anything, and return a keyring for the next owner to `establish`."""
    if settings is None:
        return unlocked_keyring(data)
    keyring = Keyring(data, settings)
    if os.path.exists(data / KEYRING_FILE):
        keyring.reload()
    else:
        wrap(settings, [os.urandom(32)])
    return keyring


def unlocked_keyring(data: Path) -> Keyring:
    """Return the keyring that this process has unlocked, or unlock it with the settings in the environment."""
    keyring = _unlocked.get(data.resolve())
    if keyring is None or keyring.stored[0].id != read_keys(data)[0].id:  # the directory may have been replaced
        return open_keyring(data, read_settings(os.environ))
    return keyring


def import_keyring(file: Path, data: Path) -> None:
    """Give a new directory the keys in a copy of a keyring, and a new active key. Raises StorageError."""
    _write_keys(data, _read_file(file))
    open_keyring(data, read_settings(os.environ)).rotate()


def read_keys(data: Path) -> list[StoredKey]:
    """Return a directory's wrapped keys, oldest first. Raises KeyUnavailable."""
    return _read_file(data / KEYRING_FILE)


def _read_file(file: Path) -> list[StoredKey]:
    try:
        return _decode_document(read_file(file)).keys
    except (OSError, ValueError, RecursionError) as error:
        raise KeyUnavailable(
            f"the keyring {file} cannot be read: {getattr(error, 'strerror', error)}",
            hint="put the file back, or restore a backup; nothing was changed",
        ) from None


def _write_keys(data: Path, keys: list[StoredKey]) -> None:
    new = data / f"{KEYRING_FILE}.new"
    try:
        new.unlink(missing_ok=True)
        with open(new, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(msgspec.json.format(msgspec.json.encode(_Document(keys))) + b"\n")
            file.flush()
            if os.geteuid() == 0 and (owner := data.stat()).st_uid != 0:  # do not lock a service account out
                os.fchown(file.fileno(), owner.st_uid, owner.st_gid)
            sync_file(file.fileno())
        os.replace(new, data / KEYRING_FILE)
        sync_directory(data)
    except OSError as error:
        raise StorageError(f"{new} cannot be written: {error.strerror}", hint="the keys are unchanged") from None
