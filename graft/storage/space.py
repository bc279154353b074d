"""Thresholds for low storage space, measured against both the quota and the free disk space.

* `WARNING`: the member's log and `graft status` warn, and less of the Raft log is retained.
* `REFUSING`: new runs are rejected; active runs continue.
* `PAUSING`: active runs start no new steps; running steps finish and are recorded.

The quota limits new work only. `graft.storage.batches.Quota` sets the store's hard limits.
"""

from __future__ import annotations

import os
from enum import IntEnum
from pathlib import Path
from typing import Final

from graft.errors import StorageError
from graft.interfaces import Usage
from graft.storage.batches import mebibytes
from graft.storage.directory import Layout


class Level(IntEnum):
    FREE = 0
    WARNING = 1
    REFUSING = 2
    PAUSING = 3


QUOTA_THRESHOLDS: Final = ((Level.PAUSING, 1.0), (Level.REFUSING, 0.9), (Level.WARNING, 0.8))
"""The fraction of the quota at which each level starts."""

DISK_THRESHOLDS: Final = ((Level.PAUSING, 4 << 20), (Level.REFUSING, 16 << 20), (Level.WARNING, 64 << 20))
"""The free disk space, in bytes, at which each level starts."""

EARLY_WARNING_FRACTION: Final = 0.7
"""The fraction of its possible size from which a store is reported to the workers of apps."""

EARLY_REMOVAL_START_FRACTION: Final = 0.85
EARLY_REMOVAL_STOP_FRACTION: Final = 0.75
"""The fractions of the quota from which, and down to which, the default retention removes runs early."""

EARLY_REMOVAL_WARNING_FRACTION: Final = 0.88
"""The fraction of the quota from which a store warns while early removal is in use, whose cycle is normal."""


def capacity_bytes(usage: Usage) -> int:
    """Return the size to which a store can grow before it reaches its quota or fills its disk."""
    if usage.free_bytes is None:
        return usage.quota_bytes
    return min(usage.quota_bytes, usage.used_bytes + usage.free_bytes)


def level_of(usage: Usage) -> Level:
    return max(_quota_level(usage), disk_level(usage))


def _quota_level(usage: Usage) -> Level:
    return next(
        (level for level, fraction in QUOTA_THRESHOLDS if usage.used_bytes >= fraction * usage.quota_bytes), Level.FREE
    )


def disk_level(usage: Usage) -> Level:
    free = usage.free_bytes
    return next((level for level, limit in DISK_THRESHOLDS if free is not None and free <= limit), Level.FREE)


def describe(usage: Usage) -> str:
    """Describe the tighter limit: quota usage or free disk space."""
    if disk_level(usage) > _quota_level(usage):
        assert usage.free_bytes is not None
        return f"its disk has {mebibytes(usage.free_bytes)} left"
    return f"{mebibytes(usage.used_bytes)} of its quota of {mebibytes(usage.quota_bytes)} are used"


def check_disk(directory: Path) -> None:
    """Raise StorageError if the file system is so small that a new data directory would reject every run."""
    try:
        path = directory.absolute()
        if Layout(path).data.exists():
            return
        stats = os.statvfs(next(parent for parent in (path, *path.parents) if parent.exists()))
    except OSError:
        return  # creating the store reports the error
    total, needed = stats.f_blocks * stats.f_frsize, dict(DISK_THRESHOLDS)[Level.REFUSING]
    if 0 < total <= needed:
        raise StorageError(
            f"the file system for {directory} is only {mebibytes(total)}, but runs need more than {mebibytes(needed)} "
            "of free space",
            hint="choose a directory on a larger disk",
        )
