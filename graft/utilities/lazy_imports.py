"""Graft's lazy package exports (PEP 562), and the placeholders of a program's `lazy import` statements (PEP 810)."""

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
