"""Deep snapshots of objects, for detecting mutation."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any


def image(value: Any, seen: frozenset[int] = frozenset()) -> Any:
    """Return a comparable snapshot of everything reachable from `value`.

    Key order is significant, because some engine state depends on it.
    """
    if id(value) in seen:
        return "…"
    inner = seen | {id(value)}
    if isinstance(value, dict):
        return type(value).__name__, [(image(key, inner), image(child, inner)) for key, child in value.items()]
    if isinstance(value, (list, tuple, deque)):
        return type(value).__name__, [image(element, inner) for element in value]
    if isinstance(value, (set, frozenset)):
        return type(value).__name__, sorted(map(repr, value))
    fields = list(_fields(value))
    return (type(value).__name__, [(name, image(field, inner)) for name, field in fields]) if fields else repr(value)


def _fields(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the attributes of an instance of a Graft class."""
    if not type(value).__module__.startswith("graft."):
        return
    names = {name for cls in type(value).__mro__ for name in getattr(cls, "__slots__", ())}
    for name in sorted(names | set(getattr(value, "__dict__", ()))):
        if hasattr(value, name):
            yield name, getattr(value, name)
