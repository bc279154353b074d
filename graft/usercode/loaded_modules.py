"""Reloading a flow's modules after an edit.

A process may run flows for months. A user who edits a module and then starts or retries a run expects the new code.
Functions that are already running keep the old one.
"""

from __future__ import annotations

import linecache
import os
import sys
import time
from collections.abc import Collection, Container
from pathlib import Path
from typing import Final

from graft.usercode.by_value.run_copies import forget_copies, free_dropped_code
from graft.usercode.functions import resolve
from graft.usercode.source_tracking import loaded_sources, modules_in
from graft.values.classes import unload_module

MIN_COLLECTION_SECONDS: Final = 1.0  # between collections of unloaded modules
COLLECTION_IDLE_FACTOR: Final = 50  # ratio of that interval to the duration of a collection

_next_collection = time.monotonic() + MIN_COLLECTION_SECONDS


def unload_if_changed(base: Path) -> bool:
    """Unload all modules of the directory `base` if the source of one has changed, and return whether one has."""
    directory = str(base.resolve())
    sources = loaded_sources.get(directory, {})
    if not any(source.has_changed() for source in list(sources.values())):
        return False
    unload_modules(directory)
    return True


def unload_modules(directory: str, files: Container[str] = ()) -> None:
    """Unload all modules of a flow's directory, and those elsewhere that were loaded from `files`."""
    loaded_sources.get(directory, {}).clear()
    others = (name for name, file in modules_in("").items() if file in files)
    for name in {*modules_in(directory), *(others if files else ())}:
        unload_module(name)
    resolve.cache_clear()
    forget_copies()


def unload_files(files: Collection[str]) -> None:
    """Unload the modules that were loaded from `files`, and the others in their flows' directories."""
    directories = [directory for directory, sources in loaded_sources.items() if not sources.keys().isdisjoint(files)]
    for directory in directories or [os.devnull]:
        unload_modules(directory, files)


def unload_directory(directory: str) -> None:
    """Unload all modules below `directory`, and take it and its subdirectories off the import path."""

    def is_inside(entry: str) -> bool:
        return f"{entry}/".startswith(f"{directory}/")

    for name in modules_in(directory):
        unload_module(name)
    sys.path[:] = [entry for entry in sys.path if not is_inside(entry)]
    for table in (sys.path_importer_cache, loaded_sources, linecache.cache):
        for entry in filter(is_inside, list(table)):
            table.pop(entry, None)
    resolve.cache_clear()
    forget_copies()
    _collect_if_due()


def _collect_if_due() -> None:
    """Free unloaded modules, which may hold large values. Doing so after every short run would slow a host down.

    The duration is wall time, so that hosts which compete for a CPU do not each spend that share of it on collections.
    """
    global _next_collection
    if (started_at := time.monotonic()) >= _next_collection:
        free_dropped_code()
        interval = COLLECTION_IDLE_FACTOR * (time.monotonic() - started_at)
        _next_collection = time.monotonic() + max(MIN_COLLECTION_SECONDS, interval)
