"""The lookup of the exception class that an injected error names."""

from __future__ import annotations

import builtins
from collections.abc import Iterable
from typing import Any

from graft.values.classes import subclasses


def classes_named(name: str, namespaces: Iterable[dict[str, Any]] = ()) -> list[type[Exception]]:
    """Return the exception class of this name in `namespaces` or the built-ins, or else all that are loaded."""
    for namespace in (*namespaces, vars(builtins)):
        cls = namespace.get(name)
        if isinstance(cls, type) and issubclass(cls, Exception):
            return [cls]
    loaded = (cls for cls in subclasses(Exception) if cls.__name__ == name and issubclass(cls, Exception))
    return list(dict.fromkeys(loaded))
