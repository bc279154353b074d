"""An index that separates a project's loaded modules from those of its libraries.

Each Python step and each simulated run needs the project's modules, which are a few among thousands. Inspecting all of
them takes milliseconds, so the index remembers the ones that cannot be the project's, and skips those from then on.

Rejected: caching the project's modules. That would keep unloaded ones alive, and miss a change to their locations.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import ModuleType


class ModuleIndex:
    """The loaded modules, without Graft's submodules and those whose file satisfies `is_library`."""

    def __init__(self, is_library: Callable[[str], bool]) -> None:
        self._is_library = is_library
        self._skipped: dict[str, ModuleType] = {}

    def candidates(self) -> dict[str, ModuleType]:
        """Return the entries of `sys.modules` that may belong to a project, in their order. Some are not modules."""
        skipped = self._skipped.get
        unknown = [entry for entry in sys.modules.copy().items() if skipped(entry[0]) is not entry[1]]
        candidates = {}
        for name, module in unknown:
            if self._can_skip(name, module):
                self._skipped[name] = module
            else:
                candidates[name] = module
        return candidates

    def _can_skip(self, name: str, module: ModuleType) -> bool:
        if name.startswith(("graft.", "graft_dsl.")) or name in sys.builtin_module_names:
            return True
        if not issubclass(type(module), ModuleType):
            return False
        # Reading an attribute of a lazy module in the usual way would load it.
        file = object.__getattribute__(module, "__dict__").get("__file__")
        return isinstance(file, str) and self._is_library(file)
