"""Finds the compiled code of Graft's own modules, and of Trio's, the short way.

`graft run` imports nearly five hundred of them. Python looks for each in several forms, and reads it through several
layers: a fifteenth of the time until the first step. These are all plain files, with their code in `__pycache__` as
PEP 552 describes it. Where that is not so, or the code is out of date, Python goes its own way. One thing differs:
a file `x.py` hides a package `x/` beside it. No installer leaves both.
"""

from __future__ import annotations

import _imp
import marshal
import os
import struct
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from types import CodeType, ModuleType

PACKAGES = ("graft.", "graft_dsl.", "trio.")
HEAD = struct.Struct("<4sIII")  # magic number, flags, and of the source its time in seconds and its size


class ReadLoader(SourceFileLoader):
    """Of a module whose code was read already. Asked again, it does what its base does."""

    code: CodeType | None = None

    def get_code(self, fullname: str) -> CodeType | None:
        code, self.code = self.code, None
        return code or super().get_code(fullname)


class OwnFinder:
    """A finder for `sys.meta_path`."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not path or not name.startswith(PACKAGES):
            return None
        stem = name.rpartition(".")[2]
        source, cached = f"{path[0]}/{stem}.py", f"{path[0]}/__pycache__/{stem}.{sys.implementation.cache_tag}.pyc"
        code = _read_code(source, cached)
        if code is None:
            return None
        loader = ReadLoader(name, source)
        loader.code = code
        spec = ModuleSpec(name, loader, origin=source)
        spec.has_location, spec.cached = True, cached
        return spec


def _read_code(source: str, cached: str) -> CodeType | None:
    """None unless `cached` has the code of `source` as it is."""
    try:
        status = os.stat(source)
        with open(cached, "rb", buffering=0) as file:
            data = file.read()
        if not data.startswith(HEAD.pack(MAGIC_NUMBER, 0, int(status.st_mtime), status.st_size)):
            return None
        code: CodeType = marshal.loads(memoryview(data)[HEAD.size :])
    except (OSError, EOFError, ValueError, struct.error):
        return None
    # It may have been compiled elsewhere. Python does the same.
    _imp._fix_co_filename(code, source)  # type: ignore[attr-defined]
    return code


def find_own_modules() -> None:
    """From now on, until this process ends. Finders that others have put before Python's own stay before it."""
    is_usual = not (sys.flags.optimize or sys.pycache_prefix) and PathFinder in sys.meta_path
    if is_usual and OwnFinder not in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), OwnFinder)
