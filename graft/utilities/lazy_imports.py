"""Graft's lazy exports (PEP 562) and imports (PEP 810), and the placeholders of a program's `lazy import` statements.

The modules that the definition of an app imports have `__lazy_modules__`, which Python 3.14 ignores. A list names only
Graft's modules and msgspec, since a user's file could shadow a standard module that loads late. It never names a module
that is imported for its side effects, or one that an audit hook, a signal handler or a fork hook uses.
"""

import sys
import types
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any


def lazy_exports(package: str, names_by_module: Mapping[str, Sequence[str]]) -> Callable[[str], Any]:
    """Return a `__getattr__` for `package` that imports each name from its submodule on first use."""
    modules = {name: module for module, names in names_by_module.items() for name in names}

    def get_attribute(name: str) -> Any:
        if name not in modules:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(import_module(f"{package}.{modules[name]}"), name)

    return get_attribute


def _lazy_modules_of(name: str | None) -> Sequence[str] | None:
    """Return the `__lazy_modules__` of one of Graft's modules, or None for any other module."""
    if name is None or name.partition(".")[0] not in ("graft", "graft_dsl"):
        return None
    return getattr(sys.modules.get(name), "__lazy_modules__", ())


def import_lazy_modules() -> None:
    """Load what Graft's modules would import on first use, in a process that prepares for later work."""
    count = 0
    while count != len(sys.modules):
        count = len(sys.modules)
        for importer in list(sys.modules):
            for name in _lazy_modules_of(importer) or ():
                import_module(name)


if sys.version_info >= (3, 15):

    def keep_own_imports_eager() -> None:
        """Exempt Graft's imports, apart from its `__lazy_modules__`, from `-X lazy_imports=all`.

        An audit hook that resolves a lazy name is called again by that import, which then fails as a cycle.
        """
        earlier = sys.get_lazy_imports_filter()

        def is_lazy(importer: str | None, name: str, fromlist: tuple[str, ...] | None) -> bool:
            if (listed := _lazy_modules_of(importer)) is not None:
                return name in listed
            return earlier is None or earlier(importer, name, fromlist)

        sys.set_lazy_imports_filter(is_lazy)


def is_lazy_import(value: object) -> bool:
    return type(value) is getattr(types, "LazyImportType", None)


def global_value(namespace: dict[str, Any], name: str, default: Any = None) -> Any:
    """Read a global as code would, which performs its lazy import. One that fails stays a placeholder."""
    if is_lazy_import(namespace.get(name)):
        with suppress(Exception):
            namespace[name] = namespace[name].resolve()
    return namespace.get(name, default)


def lazy_path(placeholder: object, name: str) -> list[str]:
    """Return the dotted path that the global `name` stands for, without importing it."""
    path = repr(placeholder).split("'")[1].split(".")  # It has no attribute for that.
    # `lazy import xml.dom` binds `xml`, but `lazy from datetime import datetime` binds the class.
    return path[:1] if path[0] == name != path[-1] else path
