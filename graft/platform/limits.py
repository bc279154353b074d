"""The CPUs and memory available to this process."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from graft.platform import LINUX

CGROUP_ROOT: Final = Path("/sys/fs/cgroup")
OWN_CGROUPS: Final = Path("/proc/self/cgroup")
OWN_OOM_SCORE: Final = Path("/proc/self/oom_score_adj")
VMSTAT: Final = Path("/proc/vmstat")
MAX_OOM_SCORE: Final = 1000


def processors() -> float:
    """Return the number of CPUs available to this process, honoring cgroup limits."""
    allowed = float(len(os.sched_getaffinity(0)) if LINUX else os.cpu_count() or 1)
    for text in (
        *_cgroup_limits("cpu.max"),
        *_cgroup_limits("cpu.cfs_quota_us", "cpu.cfs_period_us", controller="cpu"),
    ):
        quota, _, period = text.partition(" ")
        if quota not in ("max", "-1"):
            allowed = min(allowed, int(quota) / int(period))
    return allowed


def memory_bytes() -> int:
    """Return the memory available to this process and its children, honoring cgroup limits."""
    allowed = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    limits = (*_cgroup_limits("memory.max"), *_cgroup_limits("memory.limit_in_bytes", controller="memory"))
    return min([allowed, *(int(text) for text in limits if text != "max")])


def _cgroup_limits(*names: str, controller: str = "") -> Iterator[str]:
    """Yield the space-joined contents of the files `names` for this process's cgroup and each of its ancestors.

    `controller` selects a cgroup v1 hierarchy; the v2 hierarchy has none. See cgroups(7).
    """
    if not LINUX:
        return
    with suppress(OSError):
        rows = (line.split(":", 2) for line in OWN_CGROUPS.read_text().splitlines())
        own = next(
            (Path(path.lstrip("/")) for _, controllers, path in rows if controller in controllers.split(",")), Path()
        )
        for group in (own, *own.parents):
            with suppress(OSError):
                yield " ".join((CGROUP_ROOT / controller / group / name).read_text().strip() for name in names)


def kernel_kills() -> int:
    """Return how many processes Linux has killed for lack of memory, or 0 if that is unknown."""
    if not LINUX:
        return 0
    try:
        return int(VMSTAT.read_bytes().partition(b"\noom_kill ")[2].partition(b"\n")[0])
    except OSError, ValueError:
        return 0


def recent_kernel_kills() -> int:
    """Return `kernel_kills()` as of at most 0.1 s ago. Linux adds up the counters of all processors for each read."""
    return _kills_in_period(int(time.monotonic() * 10))


@lru_cache(maxsize=1)
def _kills_in_period(period: int) -> int:
    return kernel_kills()


def memory_remark(status: int, kills_before: int) -> str:
    """Return a clause to add to an exit status if the kernel has probably killed the process for memory, or "".

    `kills_before` is `kernel_kills()` from its start. That counts the whole machine, so the cause is never certain.
    """
    is_killed = status in (-signal.SIGKILL, 128 + signal.SIGKILL)  # A shell reports the second for its child.
    return ", probably for lack of memory" if is_killed and kernel_kills() > kills_before else ""


def raise_oom_score(amount: int = 2 * MAX_OOM_SCORE) -> None:
    """Make Linux kill this process and its future children sooner when memory runs out: by default, first of all."""
    if not LINUX:
        return
    with suppress(OSError):
        OWN_OOM_SCORE.write_text(str(min(int(OWN_OOM_SCORE.read_text()) + amount, MAX_OOM_SCORE)))
