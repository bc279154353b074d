"""Detection of the kernel's out-of-memory kills."""

from __future__ import annotations

from pathlib import Path


def kernel_kills() -> int:
    """Return how many processes Linux has killed for lack of memory, or 0 if that is unknown."""
    try:
        return int(Path("/proc/vmstat").read_bytes().partition(b"\noom_kill ")[2].partition(b"\n")[0])
    except (OSError, ValueError):
        return 0
