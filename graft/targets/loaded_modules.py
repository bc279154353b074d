"""Modules beside a flow that have changed since this process loaded them.

A process may run flows for months: one that starts what is scheduled, or that takes the runs of other commands. Who
edits a module and then runs the flow, or retries a run, means the module as it is now. Functions that are running keep
what they have.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from operator import is_
from pathlib import Path
from types import ModuleType
from typing import Final

from graft.targets.functions import resolve
from graft.targets.targets import is_of_a_flow, is_own_code

TICK_NS: Final = 10_000_000  # a file may seem to have been changed so much earlier than it was
REST_NS: Final = 20_000_000  # between two looks: hundreds of runs may begin in a second
STAY: Final = frozenset({"__main__", "graft", "graft_dsl"})
"""Modules that run now, wherever they are: a flow may stand at the top of a checkout of Graft."""

_looked_at: dict[Path, int] = {}
"""When each directory was looked at last (ns since the epoch). What is loaded from there was loaded later."""

_known: dict[str, tuple[list[ModuleType], dict[str, str]]] = {}
"""Of the directory that was looked at last: all modules that were loaded then, and those of it."""


def forget_changed(base: Path) -> bool:
    """Have all modules of the directory `base` loaded anew if one has changed; gives whether one has."""
    now, before = time.time_ns(), _looked_at.get(base, 0)
    if 0 <= now - before < REST_NS:
        return False
    _looked_at[base] = now
    directory = str(base.resolve())
    loaded = _loaded_from(directory) if is_of_a_flow(directory) else {}
    if not any(_has_changed(file, before) for file in loaded.values()):
        return False
    for name in loaded:
        del sys.modules[name]
    resolve.cache_clear()
    return True


def _loaded_from(directory: str) -> dict[str, str]:
    """`_modules_in`, which takes as long as ten steps. Mostly nothing was imported since it was asked last."""
    everything = list(sys.modules.values())
    before, found = _known.get(directory, ([], {}))
    if len(before) != len(everything) or not all(map(is_, before, everything)):
        found = dict(_modules_in(directory))
        _known.clear()
        _known[directory] = everything, found
    return found


def _modules_in(directory: str) -> Iterator[tuple[str, str]]:
    """The names and files of the modules that were loaded from a directory, installed packages in it apart."""
    for name, module in list(sys.modules.items()):
        file = getattr(module, "__dict__", {}).get("__file__")  # an attribute of a lazy module would load it
        if not isinstance(file, str) or not file.startswith(directory + os.sep):
            continue
        if is_own_code(file) and name.partition(".")[0] not in STAY:
            yield name, file


def _has_changed(file: str, since: int) -> bool:
    try:
        changed = os.stat(file).st_ctime_ns  # nobody can set it, as `cp -p` and `mv` do with the other one
        return changed > since - TICK_NS
    except OSError:
        return True
