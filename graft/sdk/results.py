"""Restoring a run's exception, and the classes of its result, in the caller's process."""

from __future__ import annotations

import importlib
import sys
import zlib
from contextlib import suppress
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

from graft.usercode.importer import source_of
from graft.usercode.source_tracking import is_project_code
from graft.values import Decoder


def restore_exception(stored: Any, decoder: Decoder) -> BaseException | None:
    """Return the exception that an async flow has raised, or None if this process cannot restore it."""
    from graft.async_flows.values.exception_graphs import rebuild_graph
    from graft.async_flows.values.seen_classes import SeenClasses

    # This imports and calls the user's code, whose errors must not hide the failure of the run.
    with suppress(Exception, SystemExit):
        if stored and "graph" in stored:
            return rebuild_graph(stored["graph"], decoder, SeenClasses(decoder))
    return None


def import_result_module(base: Path, name: str) -> ModuleType:
    """Import the module of a result's class. If the flow is a file, the caller may have another module of that name."""
    file, loaded = source_of(f"{name}:_", base), sys.modules.get(name)
    if file is None or not file.is_relative_to(base) or not is_project_code(str(file)):
        return importlib.import_module(name)
    if loaded is not None and Path(getattr(loaded, "__file__", None) or "").resolve() == file.resolve():
        return loaded
    sys.path.insert(0, str(base))
    try:
        if loaded is None:
            return importlib.import_module(name)
        alias = f"{name}_{zlib.crc32(bytes(file)):x}"
        if alias not in sys.modules and (spec := spec_from_file_location(alias, file)) and spec.loader:
            sys.modules[alias] = module_from_spec(spec)
            spec.loader.exec_module(sys.modules[alias])
        return sys.modules[alias]
    finally:
        sys.path.remove(str(base))
