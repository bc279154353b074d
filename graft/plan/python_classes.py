"""Derive a `PythonType` from an annotation or from a value."""

from __future__ import annotations

import dataclasses
import enum
import types
import typing
from collections import Counter, abc
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import Any, Final

import attrs

from graft.plan.python_types import ANY, INT, MODEL_LABEL, NONE, PythonType, either, generic, record, sequence
from graft.plan.type_trees import MAX_TYPE_DEPTH

_SCALARS: Final = {
    **{f"builtins.{name}": name for name in ("bool", "int", "float", "str", "bytes")},
    **{f"datetime.{name}": name for name in ("date", "datetime", "time", "timedelta")},
    "builtins.NoneType": "None",
    "builtins.bytearray": "bytes",
    "decimal.Decimal": "Decimal",
    "pathlib.PurePath": "Path",
    "uuid.UUID": "UUID",
}
"""Classes by name, because the pure cores do not import `pathlib` and `uuid`."""
_WRAPPERS: Final = (typing.Annotated, typing.Required, typing.NotRequired, typing.Final)


def unwrap_annotation(annotation: Any) -> Any:
    """Strip `Annotated`, `NewType`, `type` aliases and the like."""
    if typing.get_origin(annotation) in _WRAPPERS:
        return unwrap_annotation(typing.get_args(annotation)[0])
    if isinstance(annotation, typing.NewType):
        return unwrap_annotation(annotation.__supertype__)
    return annotation.__value__ if type(annotation).__name__ == "TypeAliasType" else annotation


def is_model(cls: Any) -> bool:
    """Return whether `cls` is a pydantic 2 model, without importing pydantic."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_root_model__")


def annotated_type(annotation: Any, seen: tuple[Any, ...] = ()) -> PythonType:
    """Return the type that an annotation declares. The recursive part of a recursive type is `Any`."""
    annotation = unwrap_annotation(annotation)
    if annotation is None or annotation in seen:
        return NONE if annotation is None else ANY
    seen = (*seen, annotation)
    cls, type_args = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if cls is typing.Literal:
        return either(map(value_type, type_args))
    args = [annotated_type(arg, seen) for arg in type_args if arg is not ...]
    if cls in (typing.Union, types.UnionType):
        return either(args)
    if not isinstance(cls, type):
        return ANY
    name = class_kind(cls)
    if getattr(cls, "__pydantic_root_model__", False):
        return annotated_type((field_annotations(cls) or {})["root"], seen)
    if name == "enum":
        return generic(name, either(value_type(member.value) for member in cls), label=cls.__qualname__)  # type: ignore[attr-defined]
    if (hints := field_annotations(cls)) is not None:
        stored = getattr(cls, "__struct_encode_fields__", hints)
        fields = {key: annotated_type(hint, seen) for key, hint in zip(stored, hints.values(), strict=True)}
        return (
            record(fields) if name == "dict" else record(fields, name, MODEL_LABEL * is_model(cls) + cls.__qualname__)
        )
    if issubclass(cls, Counter):
        return generic(name, args[0] if args else ANY, INT, label="Counter")
    if name == "dict":
        return generic(name, *(*args, ANY, ANY)[:2])
    if cls is tuple and args and ... not in type_args:
        return generic("tuple", *args)
    return generic(name, args[0] if args else ANY) if name in ("list", "set") else PythonType(name)


def value_type(value: Any, depth: int = 0) -> PythonType:
    """Return the exact type of a value."""
    name = "Any" if depth > MAX_TYPE_DEPTH else class_kind(value.__class__)
    if name == "enum":
        return annotated_type(type(value))
    if name in ("record", "object", "namedtuple"):
        fields = {key: value_type(part, depth + 1) for key, part in field_values(value).items()}
        return record(fields, name, type(value).__qualname__)
    if name == "dict":
        parts = {key: value_type(part, depth + 1) for key, part in value.items()}
        if all(isinstance(key, str) for key in parts):
            return record({str.__str__(key): part for key, part in parts.items()})
        return generic(name, either(map(value_type, parts)), either(parts.values()))
    if name in ("list", "set"):
        items = [value_type(item, depth + 1) for item in value]
        return sequence(items) if name == "list" else generic(name, either(sorted(items, key=str)))
    return PythonType("zoned" if is_zoned(value) else name)


def is_zoned(value: Any) -> bool:
    """Return whether `value` is a datetime in a zone without a fixed UTC offset."""
    return isinstance(value, datetime) and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None


@lru_cache(maxsize=1024)
def class_kind(cls: Any) -> str:
    """Return the `PythonType.name` for instances of `cls`."""
    if issubclass(cls, enum.Flag):
        return "Flag"
    for base in cls.__mro__:
        if name := _SCALARS.get(f"{base.__module__.partition('.')[0]}.{base.__name__}"):
            return name
    if issubclass(cls, enum.Enum):
        return "enum"
    if issubclass(cls, abc.Mapping):
        return "dict"
    if field_annotations(cls) is not None:
        return "namedtuple" if issubclass(cls, tuple) else "object" if _has_custom_behavior(cls) else "record"
    if issubclass(cls, abc.Set):
        return "set"
    return "list" if issubclass(cls, abc.Sequence) or cls in (abc.Iterable, abc.Collection) else "Any"


def _has_custom_behavior(cls: Any) -> bool:
    """Return whether the equality or the truthiness of instances does not follow from their fields."""
    is_by_fields = getattr(cls.__eq__, "__module__", None) == "pydantic.main"
    code = None if is_by_fields else getattr(cls.__eq__, "__code__", None)
    return (
        cls.__eq__ is object.__eq__
        or (code is not None and not code.co_filename.startswith("<"))  # generated methods have no file
        or hasattr(cls, "__bool__")
        or hasattr(cls, "__len__")
        or (dataclasses.is_dataclass(cls) and not all(field.compare for field in dataclasses.fields(cls)))
        or any(not field.eq or field.eq_key for field in getattr(cls, "__attrs_attrs__", ()))
    )


@lru_cache(maxsize=1024)
def field_annotations(cls: Any) -> dict[str, Any] | None:
    """Return the annotation of each field of a record class, or None if `cls` is not one."""
    if is_model(cls):
        computed = {name: _computed_annotation(field) for name, field in cls.model_computed_fields.items()}
        return {name: field.annotation for name, field in cls.model_fields.items()} | computed
    names: Any = getattr(cls, "_fields" if issubclass(cls, tuple) else "__struct_fields__", None)
    if attrs.has(cls):
        names = [field.name for field in attrs.fields(cls)]
    elif dataclasses.is_dataclass(cls):
        names = [field.name for field in dataclasses.fields(cls)]
    elif typing.is_typeddict(cls):
        names = cls.__annotations__
    if names is None:
        return None
    hints = {}
    with suppress(Exception):  # a forward reference that cannot be resolved
        hints = typing.get_type_hints(cls, include_extras=True)
    return {name: hints.get(name, Any) for name in names}


def _computed_annotation(field: Any) -> Any:
    with suppress(Exception):  # a forward reference that cannot be resolved
        getter = getattr(field.wrapped_property, "fget", None) or field.wrapped_property.func
        return typing.get_type_hints(getter)["return"]
    return field.return_type


def field_values(instance: Any) -> dict[str, Any]:
    """Return the fields of an instance of a record class."""
    cls = instance.__class__
    names = cls.model_fields if is_model(cls) else field_annotations(cls)
    return {name: getattr(instance, name, None) for name in names or ()}


def is_array(value: Any) -> bool:
    """Return whether a value is an array, a series or an index. Frames are not: iterating one yields no rows."""
    library = type(value).__module__.partition(".")[0]
    if library not in ("numpy", "pandas", "polars"):
        return False
    dimensions = len(getattr(value, "shape", ()))
    return dimensions == 1 or (dimensions > 1 and library == "numpy")
