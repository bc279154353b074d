"""Cleanup of processes that outlived their attempt or their Graft process.

The process supervisor normally does this, but asynchronously, and it can itself be killed or suspended. The processes
of a `once` step must be gone before its check runs.
"""

from __future__ import annotations

import os
from typing import Final

import trio

from graft.platform.processes import processes, start_time
from graft.worker.processes import process_table

POLL_SECONDS: Final = 0.01
MAX_POLL_SECONDS: Final = 1.0
STRAY_SECONDS: Final = 10.0
CLEAN_SCANS: Final = 2  # one scan misses a process whose parent forks and exits meanwhile


async def stop_leftovers(tag: str) -> None:
    """Return when nothing runs that was started by the Graft process whose `process_tag` is `tag`.

    The processes of a live owner are awaited, not killed: the caller may have opened a copy of its data directory.
    """
    pid, started, _ = tag.rpartition("/")[2].split("-")
    while start_time(int(pid)) == int(started):
        if not await trio.to_thread.run_sync(_find, tag):
            return
        await trio.sleep(MAX_POLL_SECONDS)
    await kill_tagged(tag)


async def kill_tagged(tag: str) -> None:
    """Kill all processes at or below `tag`, with their descendants, and wait until they are gone."""
    clean_scans, delay = 0, POLL_SECONDS
    while clean_scans < CLEAN_SCANS:
        if await trio.to_thread.run_sync(_kill, tag):
            await trio.sleep(delay)
            clean_scans, delay = 0, min(2 * delay, MAX_POLL_SECONDS)
        else:
            clean_scans += 1


async def kill_strays(tag: str) -> None:
    """Kill the processes of an attempt that left its process group, even if the caller is cancelled."""
    with trio.move_on_after(STRAY_SECONDS, shield=True):
        await kill_tagged(tag)


def _kill(tag: str) -> bool:
    pids = _find(tag)
    for pid in pids:
        process_table.kill(pid)
    return bool(pids)


def _find(tag: str) -> list[int]:
    """Return the processes to kill, parents first: a shell that saw its child die would run its next command."""
    table = processes()
    tagged = {pid for pid, _, _ in table if process_table.is_below(process_table.tag_of(pid), {tag})}
    pids = (tagged | process_table.descendants(table, tagged)) - {os.getpid()}
    return sorted(pids, key=lambda pid: (start_time(pid), pid))
