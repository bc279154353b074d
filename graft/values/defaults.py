"""The fields of an instance that hold their defaults, from which `graft.plan.defaults` makes its marks.

A user's default factory is never called, since it may draw a random number or advance a counter. So such a field counts
as changed, unless the factory is a built-in container, or a record class whose fields all hold their defaults.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum, Flag
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin

import attrs
import msgspec

from graft.plan.defaults import FieldPath
from graft.plan.python_types import is_model
from graft.values.classes import qualified_name

_EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_ABSENT: Final = object()


class Field(NamedTuple):
    """A field of a record class. What it lacks is its library's sentinel, which no value equals."""

    name: str
    # Its key in the JSON form of an instance.
    key: str
    default: Any
    factory: Any = None


@lru_cache(maxsize=1024)
def fields_of(cls: Any) -> tuple[Field, ...]:
    """Return the fields of a class, which has none unless it is a record."""
    if is_model(cls):
        return tuple(
            Field(name, field.serialization_alias or name, field.default, field.default_factory)
            for name, field in cls.model_fields.items()
        )
    if attrs.has(cls):
        return tuple(
            Field(field.name, field.name, field.default, getattr(field.default, "factory", None))
            for field in attrs.fields(cls)
        )
    if issubclass(cls, msgspec.Struct):
        # `msgspec.structs.fields` would fail on an annotation that cannot be resolved.
        names = cls.__struct_fields__
        defaults = dict(zip(reversed(names), reversed(cls.__struct_defaults__), strict=False))
        return tuple(
            Field(name, key, defaults.get(name, msgspec.NODEFAULT), getattr(defaults.get(name), "factory", None))
            for name, key in zip(names, cls.__struct_encode_fields__, strict=True)
        )
    if dataclasses.is_dataclass(cls):
        declared = dataclasses.fields(cls)
        return tuple(Field(field.name, field.name, field.default, field.default_factory) for field in declared)
    if issubclass(cls, tuple):
        defaults = getattr(cls, "_field_defaults", {})
        return tuple(Field(name, name, defaults.get(name, _ABSENT)) for name in getattr(cls, "_fields", ()))
    return ()


def default_fields(instance: Any) -> list[Field]:
    """Return the fields of an instance that hold their defaults."""
    return [field for field in fields_of(instance.__class__) if _holds_default(instance, field)]


def _holds_default(instance: Any, field: Field) -> bool:
    value: Any = getattr(instance, field.name, _ABSENT)
    if value is _ABSENT:
        return False
    if type(value) is field.factory:
        if field.factory in _EMPTY_FACTORIES:
            return not value
        cls: type = type(value)
        return 0 < len(default_fields(value)) == len(fields_of(cls))
    # The comparison is the user's code, and that of arrays has no truth value.
    with suppress(Exception):
        return type(value) is type(field.default) and bool(value is field.default or value == field.default)
    return False


def default_paths(value: Any) -> list[FieldPath]:
    """Return where the JSON form of a value has fields that hold their defaults."""
    return [
        (*path, field.key) for path, record in _records(value) if path is not None for field in default_fields(record)
    ]


def unset_paths(value: Any) -> list[FieldPath]:
    """Return those of the `default_paths` that a pydantic model has not set. A union needs its tag, so that stays."""
    return [
        (*path, field.key)
        for path, record in _records(value)
        if path is not None and is_model(type(record))
        for field in default_fields(record)
        if field.name not in record.model_fields_set and not _is_tag(type(record).model_fields[field.name].annotation)
    ]


def _is_tag(annotation: Any) -> bool:
    return get_origin(annotation) is Literal and len(get_args(annotation)) == 1


def changed_fields(value: Any) -> tuple[str, ...]:
    """Return the fields that differ from their default in some record of a value, as `module:Class.field`."""
    return tuple(sorted({name for _, record in _records(value) for name in own_changed_fields(record)}))


def own_changed_fields(value: Any) -> list[str]:
    """Return the `changed_fields` of a value without those of its parts."""
    fields = (field for field in fields_of(value.__class__) if not _holds_default(value, field))
    return [f"{qualified_name(type(value))}.{field.name}" for field in fields]


def result_marks(value: Any) -> list[str]:
    """Return all that a release must keep to read the JSON form of a DAG's result."""
    return sorted({mark for _, part in _records(value) for mark in own_result_marks(part)})


def own_result_marks(value: Any) -> list[str]:
    """Return `own_changed_fields`, and the numbers that stand for names in JSON, as `module:Class=NUMBER.name`."""
    marks = own_changed_fields(value)
    numbers: list[tuple[int, str]] = []
    if isinstance(value, Enum):
        members: Any = value if isinstance(value, Flag) else [value]
        numbers = [(member.value, member.name) for member in members if type(member.value) is int]
    elif isinstance(value, tuple):
        numbers = list(enumerate(getattr(value, "_fields", ())))
    return marks + [f"{qualified_name(type(value))}={number}.{name}" for number, name in numbers]


def has_records(value: Any) -> bool:
    return any(fields_of(record.__class__) for _, record in _records(value))


def _records(
    value: Any, path: FieldPath | None = (), ancestors: tuple[int, ...] = ()
) -> Iterator[tuple[FieldPath | None, Any]]:
    """Yield the records and enums in a value, with their paths in its JSON form. Those in a set have none."""
    # A field that a model excludes from its JSON may lead back to it.
    if value is None or type(value) in (str, int, float, bool) or id(value) in ancestors:
        return
    ancestors = (*ancestors, id(value))
    if getattr(type(value), "__pydantic_root_model__", False):
        yield from _records(value.root, path, ancestors)
        return
    fields = fields_of(value.__class__)
    if fields or isinstance(value, Enum):
        yield path, value

    children: list[tuple[str | int, Any]]
    if isinstance(value, Mapping):
        children = [(str(key), item) for key, item in value.items()]
    elif isinstance(value, (list, tuple, set, frozenset)):
        children = list(enumerate(value))
    else:
        children = [(field.key, getattr(value, field.name, None)) for field in fields]
    if isinstance(value, (set, frozenset)):
        path = None
    for key, child in children:
        yield from _records(child, None if path is None else (*path, key), ancestors)
