"""Compaction of the Raft log ahead of its normal retention, while the store is nearly full.

The leader keeps the entries that responsive followers still need (`graft.raft.replication.retention`), so its log grows
while one of them catches up. That growth is temporary, and the store accepts writes well beyond its quota. The log
therefore does not count toward the quota in the meantime, or replacing a member could reject starts and pause runs.

Followers are overruled only if the store might otherwise stop accepting writes.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from graft.engine.driver.host import Host
from graft.interfaces import Usage
from graft.storage.space import Level, disk_level

RETAINED_ENTRIES: Final = 64  # log entries retained while space is low
RELEASE_SECONDS: Final = 10.0  # the store frees whole segments, so a released log takes several purges to disappear


def is_out_of_space(usage: Usage) -> bool:
    """Return whether a store cannot afford to keep its log for followers.

    That is so if its disk is short, or if the log brings it near its hard limit (`graft.storage.batches.Quota`). A
    store that is far over its quota by its state alone would gain nothing by cutting a short log.
    """
    is_near_limit = usage.used_bytes >= 2 * usage.quota_bytes and usage.log_bytes >= usage.quota_bytes // 2
    return is_near_limit or disk_level(usage) > Level.FREE


class EarlyCompaction:
    """A member's early log compaction."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._held_at = -math.inf  # when a follower last limited a purge

    def compact(self) -> None:
        """Cut the log to its last few entries, as far as followers allow."""
        driver = self._host.driver
        environment = self._host.environment
        index = driver.applied - RETAINED_ENTRIES
        force = driver.full is not None or is_out_of_space(environment.store.usage())
        if not force and driver.compaction_limit(index) < index:
            self._held_at = environment.clock.monotonic()
        driver.compact(index, force=force)

    def without_held_log(self, usage: Usage) -> Usage:
        """Return `usage` without the log, if that is being kept for a follower."""
        if self._host.environment.clock.monotonic() - self._held_at >= RELEASE_SECONDS:
            return usage
        return replace(usage, used_bytes=usage.used_bytes - usage.log_bytes, log_bytes=0)
