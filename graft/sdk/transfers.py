"""The space for the payloads of one call's params or result, between their conversion and their transfer."""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from graft.sdk.waiters import BLOCKING, complete
from graft.storage.blobs.buffers import Blobs


@contextmanager
def transfer_space(*, is_app: bool) -> Iterator[Blobs]:
    """Yield an empty space. Most calls have no payloads, so a directory exists only after `prepare_transfer`.

    An app's calls use memory, since they are on the path of a web request. A script's values may be huge, so they use
    a temporary directory if there is one.
    """
    directory = None if is_app else _unguessable_path()
    if directory is None:
        yield {}
        return
    try:
        yield directory
    finally:
        try:
            with suppress(FileNotFoundError):
                os.rmdir(directory)
        except OSError:
            complete(BLOCKING.compute(lambda: shutil.rmtree(directory, ignore_errors=True)))


def prepare_transfer(space: Blobs) -> None:
    """Create the directory of a space, which only this user can read. A repeated call finds it."""
    if isinstance(space, Path):
        space.mkdir(mode=0o700, exist_ok=True)


def _unguessable_path() -> Path | None:
    try:
        return Path(tempfile.gettempdir(), f"graft-{secrets.token_hex(16)}")
    except FileNotFoundError:
        return None
