"""Certificates and keys, which a setting gives either as a path or as PEM text.

Errors and logs quote paths, so a key must never be mistaken for one, even if it has lost its header or is wrapped in
base64. Text is therefore recognized generously, and kept in a class that does not print it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from attrs import field, frozen

from graft.platform.files import check_regular, read_file

KEY_LABEL: Final = "PRIVATE KEY"

_MARKER: Final = re.compile(rf"--(BEGIN|END)|{KEY_LABEL}|\S\s*\n\s*\S")
_ENCODED: Final = re.compile(r"[\w+/-]{60}")  # A full line of PEM has 64 characters.
_EXTENSION: Final = re.compile(r"\.\w+$")
_BLOCK: Final = re.compile(r"(-----BEGIN [A-Z0-9 ]+-----)([A-Za-z0-9+/=\s]*)(-----END [A-Z0-9 ]+-----)")
_DESCRIPTORS: Final = Path("/proc/self/fd")


@frozen
class PemText:
    """The contents of a PEM file, which may be invalid. Formatting does not reveal them."""

    text: str = field(repr=False)
    name: str = field(default="<PEM text>", kw_only=True, eq=False)  # for messages, such as the path it was read from

    def __str__(self) -> str:
        return self.name


type PemSource = Path | PemText


def is_pem_text(value: str) -> bool:
    """Return whether a value may be a certificate or a key, intact or not, as opposed to a path."""
    is_encoded = _ENCODED.search(value) and not _EXTENSION.search(value)
    return bool(is_encoded or _MARKER.search(value)) and not os.path.lexists(value)


def pem_source(value: str | Path | PemText) -> PemSource:
    """Interpret the value of a TLS setting."""
    if isinstance(value, PemText):
        return value
    text = os.fspath(value)
    return PemText(_restore_lines(text)) if is_pem_text(text) else Path(text)


def _restore_lines(text: str) -> str:
    """Restore the line breaks that a shell or a secret store has escaped, replaced with spaces, or removed."""

    def wrap(block: re.Match[str]) -> str:
        lines = re.findall(r".{1,64}", "".join(block[2].split()))
        return "\n".join(["", block[1], *lines, block[3], ""])

    return _BLOCK.sub(wrap, text.replace("\\r", "").replace("\\n", "\n"))


def read_pem(source: PemSource) -> bytes:
    """Return the contents. Raises OSError."""
    return os.fsencode(source.text) if isinstance(source, PemText) else read_file(source)


@contextmanager
def pem_file(source: PemSource) -> Iterator[Path]:
    """Yield a file with the contents, since `ssl` loads keys only from files. Raises OSError.

    Where the platform allows, text stays in memory, so that it needs no writable directory and never reaches a disk.
    """
    if isinstance(source, Path):
        check_regular(source)  # OpenSSL would block on a pipe.
        yield source
    elif hasattr(os, "memfd_create") and _DESCRIPTORS.is_dir():
        with open(os.memfd_create("pem"), "wb") as memory:
            memory.write(read_pem(source))
            memory.flush()
            yield _DESCRIPTORS / str(memory.fileno())
    else:
        import tempfile

        with tempfile.NamedTemporaryFile() as file:  # Only its owner can read it.
            file.write(read_pem(source))
            file.flush()
            yield Path(file.name)
