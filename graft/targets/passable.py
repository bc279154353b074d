"""Detection of annotations that no stored value can satisfy. Abstract types get the benefit of the doubt."""

from __future__ import annotations

import inspect
import typing
from collections import abc
from typing import Any, Final

from graft.plan.python_classes import class_kind, field_annotations, unwrap_annotation
from graft.targets.node_result import NodeResult
from graft.targets.secret import Secret
from graft.targets.structuring import UNIONS
from graft.values.classes import subclasses
from graft.values.registry import builtin_codecs, registered

_NEVER: Final = (abc.Callable, abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator, type)
_ALWAYS: Final = (Any, object, inspect.Parameter.empty, Secret, NodeResult)


def unpassable_class(annotation: Any, seen: tuple[Any, ...] = ()) -> str:
    """Return the name of a class without a codec that the annotation requires, or "" if there is none."""
    annotation = unwrap_annotation(annotation)
    cls, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if cls in UNIONS:
        names = [unpassable_class(member, seen) for member in parts]
        return names[0] if all(names) else ""
    if not isinstance(cls, type) or annotation in seen or (cls in _ALWAYS and not parts):
        return ""
    if cls is not NodeResult:
        if class_kind(cls) == "Any":
            return "" if _may_have_codec(cls) else cls.__qualname__
        if (fields := field_annotations(cls)) is not None:
            is_open = cls in registered or getattr(cls, "__optional_keys__", None)
            parts = () if is_open else tuple(hint for name, hint in fields.items() if _is_always_stored(cls, name))
    return next(filter(None, (unpassable_class(part, (*seen, annotation)) for part in parts)), "")


def _is_always_stored(cls: type, name: str) -> bool:
    return not name.startswith("_") and getattr(cls, name, ...) is not None  # as in `log: Logger = None`


def _may_have_codec(cls: type) -> bool:

    if cls in _NEVER:
        return False
    if inspect.isabstract(cls) or getattr(cls, "_is_protocol", False) or cls.__module__ in ("numbers", "msgspec"):
        return True
    return any(
        class_kind(candidate) != "Any" or candidate in registered or builtin_codecs(candidate)
        for candidate in (cls, *subclasses(cls))
    )
