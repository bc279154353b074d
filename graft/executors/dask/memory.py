"""Memory checks for jobs. Dask measures only the worker's own process, not its subprocesses."""

from __future__ import annotations

from contextlib import suppress

import psutil


def exceeds(pid: int, limit_bytes: int) -> bool:
    """Return whether a process and its descendants use more memory than the limit."""
    with suppress(psutil.Error):  # one has just exited; the next check will do
        root = psutil.Process(pid)
        tree = [process for process in (root, *root.children(recursive=True)) if process.status() != "zombie"]
        if sum(process.memory_info().rss for process in tree) > limit_bytes:
            # This is slower, but does not count the pages that forks share repeatedly.
            usages = [process.memory_full_info() for process in tree]
            return bool(sum(getattr(usage, "pss", usage.uss) for usage in usages) > limit_bytes)
    return False
