"""The module names that stored plans, values and pickles contain, although their modules have moved.

They stay importable so that stored data opens. They are no aliases for programs: add an entry only for stored data.

An old module is the same object as its successor. An old package is an empty package that forwards attributes instead,
because with its successor's `__path__`, Python would load a second copy of each submodule.

New pickles use the same names, because their digests are part of plan hashes and cache keys, and because the previous
release loads them. So a module whose objects get stored calls
`keep_released_names`.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType

MOVED = {
    "graft.guest": "graft.apps",
    "graft.sdk.exceptions": "graft.programs.exceptions",
    "graft.sdk.library": "graft.sdk",
    "graft.sdk.library.exceptions": "graft.programs.exceptions",
    "graft.server": "graft.member.server",
    "graft.targets": "graft.usercode",
    "graft_dsl.python.inline_steps": "graft.async_flows.inline_steps",
    "graft_dsl.python.interaction": "graft.async_flows.interaction",
    "graft.agent_notes": "graft.agent_step_records",
    # Merged into other modules. They defined public records, which programs may have stored.
    **dict.fromkeys(("graft.api.audit", "graft.api.receipts", "graft.api.tokens"), "graft.api.access"),
    **dict.fromkeys(("graft.api.quotas", "graft.api.results"), "graft.api.resources"),
    **dict.fromkeys(("graft.api.schedules", "graft.api.triggers"), "graft.api.deployments"),
    "graft.api.anomalies": "graft.api.inspection",
    "graft.api.regions": "graft.api.membership",
    "graft.plan.caching": "graft.plan.records",
}
"""The current path of each released one. An entry also covers the modules below it.

If a module has several released paths, `keep_released_names` uses the last.
"""


def _translate(module: str, table: dict[str, str]) -> str:
    """Replace the longest prefix of a module's path that is in `table`."""
    prefix = module
    while prefix and prefix not in table:
        prefix = prefix.rpartition(".")[0]
    return table.get(prefix, "") + module.removeprefix(prefix)


def keep_released_names(module: str) -> None:
    """Make a module's classes and functions report its released path, in pickles, stored values and messages."""
    released = _translate(module, {current: released for released, current in MOVED.items()})
    if released not in sys.modules:
        import_module(released)  # `typing` and cloudpickle look for it there
    for value in list(vars(sys.modules[module]).values()):
        if isinstance(value, type | FunctionType) and value.__module__ == module:
            value.__module__ = released


def _successor_spec(name: str) -> ModuleSpec | None:
    if (current := _translate(name, MOVED)) == name:
        return None
    from importlib.util import find_spec

    return find_spec(current)


class AliasImporter:
    """A finder and loader for `sys.meta_path`. It comes last, so it sees only imports that would otherwise fail."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if (spec := _successor_spec(name)) is None:
            return None
        is_package = spec.submodule_search_locations is not None
        return ModuleSpec(name, self, origin=spec.origin, is_package=is_package)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        successor = import_module(_translate(module.__name__, MOVED))
        if hasattr(successor, "__path__"):
            public = getattr(successor, "__all__", [name for name in vars(successor) if not name.startswith("_")])
            vars(module).update(__all__=public, __getattr__=lambda name: getattr(successor, name))
        else:
            sys.modules[module.__name__] = successor
