"""Process lookup by tag and ancestry.

An orphaned daemon keeps its initial environment, so the tag in GRAFT_GUARD identifies its step. The supervisor loads
this module standalone, by its file name, so it must import very little.
"""

# ruff: noqa: SIM105  (contextlib would add 3 ms to a 12 ms start-up)

from __future__ import annotations

import os

from graft.platform.processes import Row, initial_variables, processes, start_time

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
else:  # the C module imports faster
    import _signal as signal

TAG = "GRAFT_GUARD"

_own_tags: dict[int, str] = {}  # by pid, so that a fork gets its own


def process_tag() -> str:
    """Return the root of the tags of all processes that this process starts for steps: `PID-START_TIME-RANDOM`."""
    pid = os.getpid()
    if pid not in _own_tags:
        outer = os.environ.get(TAG)  # Graft itself may run in a step
        own = f"{pid}-{start_time(pid)}-{os.urandom(4).hex()}"
        _own_tags.setdefault(pid, f"{outer}/{own}" if outer else own)
    return _own_tags[pid]


def kill(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGKILL)
    except ProcessLookupError, PermissionError:
        pass


def descendants(table: list[Row], roots: set[int]) -> set[int]:
    children: dict[int, list[int]] = {}
    for pid, parent, _ in table:
        children.setdefault(parent, []).append(pid)
    pids: set[int] = set()
    pending = list(roots)
    while pending:
        for child in children.get(pending.pop(), ()):
            if child not in pids:
                pids.add(child)
                pending.append(child)
    return pids - roots


def is_below(tag: str | None, roots: set[str]) -> bool:
    """Return whether `tag` equals or is nested under one of `roots`."""
    while tag:
        if tag in roots:
            return True
        tag = tag.rpartition("/")[0]
    return False


def kill_below(roots: set[str]) -> int:
    """Kill every process tagged under `roots`, and return how many there were."""
    pids = [pid for pid, _, _ in processes() if is_below(tag_of(pid), roots)]
    for pid in pids:
        kill(pid)
    return len(pids)


def tag_of(pid: int) -> str | None:
    """Return a process's tag, waiting briefly if it is in the middle of `exec`."""
    tag = initial_variables(pid).get(TAG.encode())
    return None if tag is None else tag.decode("utf-8", "replace")
