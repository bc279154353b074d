"""The released import paths of modules that have moved.

Programs, plug-ins and stored pickles refer to these paths, so they stay importable. Internal modules have no alias.

An old module is the same object as its successor. An old package is an empty package that forwards attributes instead,
because with its successor's `__path__`, Python would load a second copy of each submodule.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec

TYPE_CHECKING = False  # `graft` imports this module, and must not import `typing`
if TYPE_CHECKING:
    from types import ModuleType

MOVED = {
    "graft.blobs": "graft.storage.blobs",
    "graft.discovery": "graft.member.discovery",
    "graft.raft_driver": "graft.raft.driver",
    "graft.sdk.library": "graft.sdk",
    "graft.server": "graft.member.server",
    "graft.targets": "graft.usercode",
}
"""The current path of each released one. An entry also covers the modules below it."""


def current_path(module: str) -> str:
    """Return the path under which a module is defined now."""
    for old, new in MOVED.items():
        if module == old or module.startswith(f"{old}."):
            return new + module.removeprefix(old)
    return module


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It comes last, so it sees only imports that would otherwise fail."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        current = current_path(name)
        if current == name:
            return None
        from importlib.util import find_spec

        spec = find_spec(current)
        if spec is None:
            return None
        return ModuleSpec(name, self, is_package=spec.submodule_search_locations is not None)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        successor = import_module(current_path(module.__name__))
        if hasattr(successor, "__path__"):
            public = getattr(successor, "__all__", [name for name in vars(successor) if not name.startswith("_")])
            vars(module).update(__all__=public, __getattr__=lambda name: getattr(successor, name))
        else:
            sys.modules[module.__name__] = successor
