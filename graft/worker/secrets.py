"""Resolution of secrets on the member that runs the step."""

from __future__ import annotations

import contextlib
import os
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from weakref import WeakValueDictionary

from graft.plan import DeclaredSecret
from graft.platform.files import read_file
from graft.utilities.caches import BoundedDict
from graft.utilities.file_stamps import WriteStamp, write_stamp
from graft.worker.failures import StepFailure
from graft.worker.logs.redaction import Redactor, is_too_short, unredacted_warning

MAX_SECRET_BYTES = 1024 * 1024
MAX_CACHED = 64  # files, of which each copy of a bundle has its own
MASKED = "contains the value of a secret, which was replaced with `***`"
SECRET_HINT = "whatever reads it would get `***`: leave the secret out, or change it if it also occurs in ordinary data"
MAX_RECENT = 256  # redactors that are kept even if no attempt uses them


class SecretResolver:
    """A resolver of secrets. Files are cached by modification time, so rotated secrets are picked up."""

    def __init__(self, resolved: Mapping[str, str] | None = None) -> None:
        self._resolved = resolved or {}
        self._files = BoundedDict[str, tuple[WriteStamp, str]](limit=MAX_CACHED)
        self._redactors = WeakValueDictionary[frozenset[str], Redactor]()
        self._recent = deque[Redactor](maxlen=MAX_RECENT)

    def resolve(self, secret: DeclaredSecret, base: Path) -> str:
        """Return a secret's value. Raises StepFailure of type `expression` if it is unavailable."""
        if secret.name in self._resolved:
            return self._resolved[secret.name]
        if secret.source == "env":
            text = os.environ.get(secret.ref)
            if text is None:
                raise _missing(secret, f"the environment variable {secret.ref} is not set where the step runs")
            if not text:  # CI services pass unset secrets as empty strings
                raise _missing(secret, f"the environment variable {secret.ref} is empty where the step runs")
            return text
        path = base / secret.ref
        try:
            return self._read(path)
        except UnicodeDecodeError:
            raise _missing(secret, f"the file {path} is not UTF-8 text") from None
        except (OSError, ValueError) as error:
            raise _missing(secret, f"the file {path} cannot be read: {getattr(error, 'strerror', error)}") from None

    def redaction_warnings(self, secrets: Mapping[str, DeclaredSecret], base: Path) -> list[str]:
        """Return a warning for each available secret that is too short or too common to redact."""
        warnings = []
        for _, secret in sorted(secrets.items()):
            with contextlib.suppress(StepFailure):
                text = self.resolve(secret, base)
                if text and is_too_short(text):
                    warnings.append(unredacted_warning(f"the secret {secret.declared_name}", text))
        return warnings

    def redactor(self, secrets: Mapping[str, DeclaredSecret], base: Path, hidden: frozenset[str]) -> Redactor | None:
        """Return a redactor for `hidden` and all available secrets, including unused ones, which `env` would print."""
        values = set(hidden)
        for secret in secrets.values():
            try:
                values.add(self.resolve(secret, base))
            except StepFailure:
                continue
        key = frozenset(values)
        redactor = self._redactors.get(key)
        if redactor is None:
            redactor = self._redactors[key] = Redactor(values)
            self._recent.append(redactor)
        return redactor or None

    def redact_all(self, data: bytes) -> bytes:
        """Redact the secrets of all running and recent attempts from output that any of them may have written."""
        for reference in self._redactors.valuerefs():  # a copy, since other threads add to it
            if redactor := reference():
                data = redactor.redact(data)
        return data

    def _read(self, path: Path) -> str:
        stamp = write_stamp(path.stat())
        cached = self._files.get(str(path))
        if cached is None or cached[0] != stamp:
            text = read_file(path, MAX_SECRET_BYTES).decode()
            cached = self._files[str(path)] = (stamp, text.removesuffix("\n").removesuffix("\r"))
        return cached[1]


def _missing(secret: DeclaredSecret, reason: str) -> StepFailure:
    return StepFailure("expression", f"the secret {secret.declared_name} is not available", reason)
