"""Reading and writing files named by the user. Failures are raised as UsageError."""

from __future__ import annotations

import contextlib
import os
import secrets
import sys
from pathlib import Path

from graft.errors import UsageError
from graft.platform.disks import sync_file
from graft.platform.files import MAX_BYTES, read_file, temporary_sibling


def replace_file(path: Path, text: str) -> None:
    """Write `text` to `path` atomically, preserving permissions and symlinks.

    A pipe or a device, such as `/dev/null`, is written to directly.
    """
    if path.exists() and not (path.is_file() or path.is_dir()):
        _write_into(path, text)
        return
    target = Path(os.path.realpath(path))
    unfinished = temporary_sibling(target, f".{secrets.token_hex(4)}")
    try:
        mode = target.stat().st_mode & 0o7777 if target.exists() else None
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with open(
            os.open(unfinished, flags, 0o666 if mode is None else 0o600), "w", encoding="utf-8", newline=""
        ) as file:
            file.write(text)
            file.flush()
            sync_file(file.fileno())  # Otherwise a power cut could leave neither version of a user's source.
        if mode is not None:
            os.chmod(unfinished, mode)
        os.replace(unfinished, target)
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {error.strerror or error}") from error
    finally:
        with contextlib.suppress(OSError):
            unfinished.unlink()


def write_file(path: Path, text: str) -> None:
    """Write a file atomically, creating missing parent directories."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise UsageError(f"{path.parent} cannot be created: {error.strerror or error}") from error
    replace_file(path, text)


def _write_into(path: Path, text: str) -> None:
    try:
        with open(path, "w", encoding="utf-8", newline="") as file:
            file.write(text)
    except OSError as error:
        raise UsageError(f"{path} cannot be written: {error.strerror or error}") from error


def read_text(path: Path) -> str:
    """Read a UTF-8 file of at most MAX_BYTES. Raises UsageError."""
    try:
        data = read_file(path)
    except (OSError, ValueError) as error:
        raise read_error(path, error) from error
    try:
        return data.decode("utf-8").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not UTF-8: byte {error.start} is 0x{error.object[error.start]:02x}") from error


def read_stdin() -> str:
    """Read at most MAX_BYTES characters from standard input. Raises UsageError."""
    try:
        text = "" if sys.stdin is None else sys.stdin.read(MAX_BYTES + 1)
        if len(text) <= MAX_BYTES:  # bytes that the locale could not decode are read as UTF-8
            text = text.encode(errors="surrogateescape").decode()
    except UnicodeDecodeError as error:
        raise UsageError(f"standard input is not text: {error.reason}") from None
    except OSError as error:
        raise UsageError(f"standard input cannot be read: {error.strerror}") from None
    if len(text) > MAX_BYTES:
        raise UsageError(f"standard input is too large: more than {MAX_BYTES} characters")
    return text


def read_error(path: Path, error: OSError | ValueError) -> UsageError:
    return UsageError(f"{path} cannot be read: {getattr(error, 'strerror', None) or error}")
