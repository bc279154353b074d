"""Reloading a flow's modules after an edit.

A process may run flows for months. A user who edits a module and then starts or retries a run expects the new code.
Functions that are already running keep the old one.
"""

from __future__ import annotations

import sys
from collections.abc import Container
from pathlib import Path

from graft.usercode.by_value.run_copies import forget_copies
from graft.usercode.functions import resolve
from graft.usercode.source_tracking import loaded_sources, modules_in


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
        del sys.modules[name]
    resolve.cache_clear()
    forget_copies()


def unload_directory(directory: str) -> None:
    """Unload all modules below `directory`, and take it and its subdirectories off the import path."""

    def is_inside(entry: str) -> bool:
        return f"{entry}/".startswith(f"{directory}/")

    for name in modules_in(directory):
        del sys.modules[name]
    sys.path[:] = [entry for entry in sys.path if not is_inside(entry)]
    for table in (sys.path_importer_cache, loaded_sources):
        for entry in list(filter(is_inside, table)):
            del table[entry]
    resolve.cache_clear()
    forget_copies()
