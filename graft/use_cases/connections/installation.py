"""Detection of a release that has deleted or replaced the environment from which this process runs."""

from __future__ import annotations

import os
from typing import Final

from graft.utilities.file_stamps import WriteStamp, write_stamp


def _identity() -> WriteStamp | None:
    try:
        return write_stamp(os.stat(__file__))
    except OSError:
        return None


_IDENTITY_AT_IMPORT: Final = _identity()


def has_installation_changed() -> bool:
    """Return whether Graft was removed or reinstalled. Further imports would then fail, or mix two versions."""
    return _identity() != _IDENTITY_AT_IMPORT
