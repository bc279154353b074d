"""Master keys, which wrap data keys.

A wrapped key is a string of the form `PROVIDER:VERSION:CIPHERTEXT`, as in Vault. The version of a local master key is
its fingerprint. Sources are read on each use, so a rotation sees a new key without a restart.
"""

from __future__ import annotations

import hmac
import os
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from graft.config.encryption import EncryptionSettings
from graft.config.loader import TOP_LEVEL_KEYS, load
from graft.config.sources import without_settings
from graft.errors import KeyUnavailable
from graft.platform.files import read_file
from graft.security.keys import vault
from graft.security.keys.cipher import NONCE_BYTES
from graft.security.keys.names import ENVIRONMENT_PREFIX

MIN_KEY_LENGTH: Final = 32
COMMAND_TIMEOUT_SECONDS: Final = 30
CONFIGURE_HINT: Final = (
    f"set {ENVIRONMENT_PREFIX}KEY_FILE or another `encryption` setting to the master key; nothing was changed"
)


def read_settings(environ: Mapping[str, str]) -> EncryptionSettings | None:
    """Return the encryption settings in `environ`, or None if they leave it disabled. Raises InvalidConfig."""
    variables = without_settings(environ, TOP_LEVEL_KEYS)  # which `env:NAME` may refer to
    variables |= {name: value for name, value in environ.items() if name.startswith(ENVIRONMENT_PREFIX)}
    settings = load(environ=variables, host_name="").settings.encryption
    return settings if settings.is_enabled else None


def master_key_name(wrapped: str) -> str:
    """Return the provider and version of the master key that wrapped a key, such as `vault:v2`."""
    return wrapped.rpartition(":")[0]


def wrap(settings: EncryptionSettings, keys: Sequence[bytes]) -> list[str]:
    """Wrap `keys` with the current master key, and check that they can be unwrapped. Raises KeyUnavailable."""
    if settings.vault_address:
        wrapped = vault.wrap(settings, keys)
    else:
        name, cipher = next(iter(_local_keys(settings).items()))
        wrapped = [f"{name}:{_wrap_locally(cipher, key)}" for key in keys]
    if unwrap(settings, wrapped) != list(keys):
        raise KeyUnavailable("the master key does not decrypt what it encrypted", hint="nothing was changed")
    return wrapped


def _wrap_locally(cipher: AESGCM, key: bytes) -> str:
    nonce = os.urandom(NONCE_BYTES)
    return b64encode(nonce + cipher.encrypt(nonce, key, None)).decode()


def unwrap(settings: EncryptionSettings | None, wrapped: Sequence[str]) -> list[bytes]:
    """Unwrap keys that were wrapped together. Raises KeyUnavailable."""
    settings = settings or EncryptionSettings()
    name = master_key_name(wrapped[0])
    if name.startswith("vault:"):
        return vault.unwrap(settings, wrapped)
    ciphers = _local_keys(settings)
    if name not in ciphers:
        raise KeyUnavailable(
            f"wrong master key: expected {name}, got {', '.join(ciphers)}",
            hint="list that key too, after the current one; nothing was changed",
        )
    try:
        payloads = [b64decode(key.rpartition(":")[2]) for key in wrapped]
        return [ciphers[name].decrypt(payload[:NONCE_BYTES], payload[NONCE_BYTES:], None) for payload in payloads]
    except InvalidTag, ValueError:
        raise KeyUnavailable("a wrapped data key is damaged", hint="use another copy; nothing was changed") from None


def _local_keys(settings: EncryptionSettings) -> dict[str, AESGCM]:
    """Return the master keys by name, with the current one first."""
    sources: dict[str, bytes] = {}
    if settings.key_command:
        sources["key_command"] = _run_key_command(settings.key_command)
    if settings.key_file:
        sources["key_file"] = _read_key_file(settings.key_file)
    if settings.key:
        sources["key"] = os.fsencode(settings.key.reveal())
    if not sources:
        raise KeyUnavailable("no master key is configured", hint=CONFIGURE_HINT)
    ciphers = {}
    for source, content in sources.items():
        for key in content.split() or [b""]:
            if len(key) < MIN_KEY_LENGTH:
                raise KeyUnavailable(
                    f"`encryption.{source}`: expected keys of at least {MIN_KEY_LENGTH} characters, got {len(key)}",
                    hint="generate one with `openssl rand -hex 32`; nothing was changed",
                )
            fingerprint = hmac.digest(key, b"graft fingerprint", "sha256")[:6].hex()
            ciphers[f"local:{fingerprint}"] = AESGCM(hmac.digest(key, b"graft master key", "sha256"))
    return ciphers


def _read_key_file(file: str) -> bytes:
    try:
        return read_file(Path(file))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", error)
        raise KeyUnavailable(f"the key file {file} cannot be read: {reason}", hint=CONFIGURE_HINT) from None


def _run_key_command(command: str) -> bytes:
    """Return the command's output. Errors quote neither it nor the command, as both may contain a key."""
    try:
        return subprocess.run(
            command,
            shell=True,
            check=True,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=COMMAND_TIMEOUT_SECONDS,
        ).stdout
    except subprocess.CalledProcessError as error:
        problem = f"exited with status {error.returncode}"
    except subprocess.TimeoutExpired:
        problem = f"timed out after {COMMAND_TIMEOUT_SECONDS}s"
    except (OSError, ValueError) as error:
        problem = f"could not be started: {error}"
    raise KeyUnavailable(
        f"`encryption.key_command` {problem}", hint="run it in a shell to see why; nothing was changed"
    )
