"""Detection of changes to the variables of a module, which is how a memo shows."""

from __future__ import annotations

import gc
import logging
import sys
from collections.abc import Iterable
from pathlib import PurePath
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from graft.targets.source_tracking import is_project_code

MAX_OBJECTS: Final = 20_000
MAX_ITEMS: Final = 1000  # a larger container counts only by its length
_OPAQUE: Final = (str, bytes, int, float, type(None), PurePath, logging.Logger, BuiltinFunctionType, CodeType)


def fingerprint(variables: dict[str, Any]) -> object:
    """Return a value that changes when any object that the variables reach is replaced, added or removed.

    Other modules and the classes of libraries are not followed. If there are too many objects, it always changes.
    """
    objects, seen = _values(variables), set[int]()
    lengths = []
    for value in objects:
        if len(objects) > MAX_OBJECTS:
            return object()
        if id(value) not in seen and not issubclass(type(value), _OPAQUE):
            seen.add(id(value))
            if type(value) in (dict, list, set, tuple, frozenset) and len(value) > MAX_ITEMS:
                lengths.append(len(value))
            else:
                objects += _parts(value)
    return hash((*map(id, objects), *lengths))


def _parts(value: Any) -> Iterable[Any]:
    """Return the objects that `value` holds, without running any of the user's code."""
    kind = type(value)
    if issubclass(kind, ModuleType):
        variables = object.__getattribute__(value, "__dict__")  # an attribute would load a lazy module
        return _values(variables) if _is_detached(variables) else ()
    if kind is FunctionType:
        own = _values(value.__globals__) if _is_detached(value.__globals__) else ()
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, *vars(value).values(), *own]
    if issubclass(kind, type):
        file = getattr(sys.modules.get(value.__module__), "__file__", None)
        is_own = value.__module__ == "__main__" or (file and is_project_code(file) and not _is_stateless(value))
        return _values(dict(vars(value))) if is_own else ()
    if _is_stateless(kind):  # such as a task
        return [getattr(value, "__dict__", {}).get("__graft_function__")]
    return gc.get_referents(value)


def _values(variables: dict[str, Any]) -> list[Any]:
    return [value for name, value in list(variables.items()) if not str(name).startswith(("__", "_abc_"))]


def _is_detached(variables: dict[str, Any]) -> bool:
    """Return whether these are the globals of a task that was sent by value, or of a module that was loaded by hand."""
    module = sys.modules.get(str(variables.get("__name__")))
    return getattr(module, "__dict__", None) is not variables


def _is_stateless(cls: type) -> bool:
    return str(cls.__module__).partition(".")[0] in ("graft", "graft_dsl", "typing")
