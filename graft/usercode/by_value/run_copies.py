"""A separate copy of a by-value task for each run, so that no run sees what another did to its variables."""

from __future__ import annotations

import gc
import sys
import threading
from pathlib import Path
from typing import Final, NamedTuple

from graft.usercode.by_value.files import task_file
from graft.usercode.functions import PythonFunction, inspect_function
from graft.usercode.importer import load_by_value

MAX_COPIES: Final = 1024
MAX_BYTES: Final = 256 << 20  # of their pickles
MIN_COPIES: Final = 4  # however large they are
_INSPECTING_PACKAGES: Final = ("graft.plan.", "graft.usercode.", "graft.values.", "graft.worker.")


class TaskCopy(NamedTuple):
    function: PythonFunction
    classes: list[type]
    size: int


_copies: Final[dict[tuple[str, Path, str], TaskCopy]] = {}  # least recently used first
_lock: Final = threading.RLock()
_unloads = 0


def unload_count() -> int:
    """Return how often copies or modules were dropped. Whatever is loaded again afterwards has new classes."""
    return _unloads


def copy_for_run(target: str, base: Path, run_id: str) -> TaskCopy:
    """Return the run's copy of a task. Any thread may call this. Raises like `import_target`."""
    with _lock:
        if (copy := _copies.pop((target, base, run_id), None)) is None:
            task, classes = load_by_value(target, base)
            copy = TaskCopy(inspect_function(target, task), classes, task_file(target, base).stat().st_size)
            size = sum(other.size for other in _copies.values())
            if len(_copies) > (MIN_COPIES if size > MAX_BYTES else MAX_COPIES):
                _evict(list(_copies)[: len(_copies) // 2])
        _copies[target, base, run_id] = copy
        return copy


def _evict(keys: list[tuple[str, Path, str]]) -> None:
    global _unloads
    _unloads += 1
    for key in keys:
        del _copies[key]
    free_dropped_code()


def free_dropped_code() -> None:
    """Free the variables of dropped copies and modules, which the LRU caches of functions and classes keep alive."""
    for name, module in list(sys.modules.items()):
        for value in list(vars(module).values()) if name.startswith(_INSPECTING_PACKAGES) else ():
            if hasattr(type(value), "cache_info") and value.cache_info().maxsize:
                value.cache_clear()
    gc.collect()


def forget_copies() -> None:
    """Drop all copies, because they may refer to modules that were unloaded."""
    global _unloads
    with _lock:
        _unloads += 1
        if sum(copy.size for copy in _copies.values()) > MAX_BYTES // MAX_COPIES:
            _evict(list(_copies))
        _copies.clear()
