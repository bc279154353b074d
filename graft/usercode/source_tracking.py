"""An import hook that records the source from which each module of a flow was loaded.

Timestamps alone cannot tell whether a loaded module is current: they are coarse, and they also change when the content
does not. Python's bytecode cache misses an edit that keeps the size and the second of the last modification.

The hook also serves `pinned_sources` in place of their files (`graft.usercode.pinned_code`).
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, NamespaceLoader, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

TIMESTAMP_RESOLUTION_NS: Final = 2_000_000_000  # on the coarsest file systems
_INSTALLED: Final = re.compile(r"(^|[/\\])((site|dist)-packages([/\\]|$)|python3)")
NEVER_RELOADED: Final = frozenset({"__main__", "graft", "graft_dsl"})
"""Modules of the running program, which is inside the flow's directory if that is a Graft checkout."""

pinned_sources: Final[dict[str, bytes]] = {}
"""The content of the modules that are not read from their files, by `pin_key`."""


def pin_key(file: str) -> str:
    """Return the path of a file with its directory resolved. A link to a file is a module where the link is."""
    directory, name = os.path.split(file)
    return os.path.join(os.path.realpath(directory), name)


def pinned_source(file: str) -> bytes | None:
    return pinned_sources.get(pin_key(file)) if pinned_sources else None


def is_project_code(file: str) -> bool:
    """Return whether `file` is outside the standard library and the installed packages."""
    return _INSTALLED.search(file) is None


class LoadedSource:
    """The content that a file had when its module was loaded."""

    def __init__(self, file: str) -> None:
        self._file = Path(file)
        self.content = self._file.read_bytes() if (pinned := pinned_source(file)) is None else pinned
        self._verified: tuple[int, int] | None = None  # an inode and ctime that prove the content is the same

    def has_changed(self) -> bool:
        try:
            now, status = time.time_ns(), self._file.stat()
            stamp = status.st_ino, status.st_ctime_ns
            if stamp != self._verified and self._file.read_bytes() != self.content:
                return True
        except OSError:
            return True
        if now - status.st_ctime_ns > TIMESTAMP_RESOLUTION_NS:
            self._verified = stamp
        return False


loaded_sources: Final[dict[str, dict[str, LoadedSource]]] = {}
"""Sources by flow directory, then by file."""


def track_directory(directory: str) -> None:
    """Record the source of every module that is imported from `directory` from now on."""
    loaded_sources.setdefault(directory, {})
    install_finder()


def install_finder() -> None:
    if _TrackingFinder not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _TrackingFinder)


def track_loaded_modules(directory: str) -> None:
    """Record the modules that bypassed the hook: those imported earlier, or by a custom loader."""
    sources = loaded_sources.setdefault(directory, {})
    for file in set(modules_in(directory).values()) - sources.keys():
        with suppress(OSError):
            sources[file] = LoadedSource(file)


def modules_in(directory: str) -> dict[str, str]:
    """Return the location of each reloadable module that was imported from `directory`, by module name."""
    locations = {}
    for name, module in list(sys.modules.items()):
        attributes = getattr(module, "__dict__", {})  # reading an attribute of a lazy module would load it
        location = attributes.get("__file__")
        if location is None and isinstance(attributes.get("__loader__"), NamespaceLoader):
            with suppress(KeyError):  # its parent package is unloaded
                location = next(iter(attributes["__path__"]), None)
        if not isinstance(location, str) or not location.startswith(directory + os.sep):
            continue
        if is_project_code(location) and name.partition(".")[0] not in NEVER_RELOADED:
            locations[name] = location
    return locations


def _tables_for(file: str) -> list[dict[str, LoadedSource]]:
    return [table for directory, table in list(loaded_sources.items()) if file.startswith(directory + os.sep)]


def _find_pinned(name: str, path: Sequence[str]) -> ModuleSpec | None:
    """Find a module as if the pinned files existed, or return None if they make no difference."""
    last = name.rpartition(".")[2]
    if not any(f"/{last}/" in file or file.endswith(f"/{last}.py") for file in pinned_sources):
        return None
    deleted = []  # directories of a namespace package
    for entry in path:
        package = os.path.join(os.path.abspath(entry), last)
        for file in (f"{package}/__init__.py", f"{package}.py"):
            if pinned_source(file) is not None:
                return spec_from_file_location(name, file, loader=_TrackingLoader(name, file))
        if (other := PathFinder.find_spec(last, [entry])) is not None and other.origin is not None:
            return None
        if other is None and any(file.startswith(os.path.realpath(package) + "/") for file in pinned_sources):
            deleted.append(package)
    spec = ModuleSpec(name, None, is_package=True)
    spec.submodule_search_locations = deleted
    return spec if deleted else None


class _TrackingFinder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name.partition(".")[0] in NEVER_RELOADED:
            return None
        if pinned_sources and (spec := _find_pinned(name, sys.path if path is None else path)):
            return spec
        spec = PathFinder.find_spec(name, path, target)
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        file = spec.loader.path
        if not _tables_for(file) or not is_project_code(file):
            return None
        spec.loader = _TrackingLoader(name, file)
        return spec


class _TrackingLoader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType | None:
        source = LoadedSource(self.path)
        for table in _tables_for(self.path):
            table.setdefault(self.path, source)  # functions from an earlier load may still be cached
        if pinned_source(self.path) is not None:  # the bytecode cache belongs to the file
            return self.source_to_code(source.content, self.path)
        return super().get_code(fullname)

    def get_data(self, path: str) -> bytes:
        if (pinned := pinned_source(str(path))) is not None:
            return pinned
        if str(path).endswith(".pyc") and os.stat(path).st_mtime_ns <= os.stat(self.path).st_ctime_ns:
            raise FileNotFoundError(path)  # it may be stale; the import system compiles the source instead
        return super().get_data(path)
