"""Detection of a release that has deleted or replaced the environment from which this process runs."""

from __future__ import annotations

import os
from typing import Final


def _identity() -> tuple[int, int] | None:
    try:
        status = os.stat(__file__)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


_IDENTITY_AT_IMPORT: Final = _identity()


def has_installation_changed() -> bool:
    """Return whether Graft was removed or reinstalled. Further imports would then fail, or mix two versions."""
    return _identity() != _IDENTITY_AT_IMPORT
