"""Conversion of Python annotations to the type trees of `graft.plan.types`.

A type describes the JSON form of its values: a `datetime` is an ISO string, a `timedelta` is seconds, and a class is a
record. Unsupported annotations become `"any"` and are checked at run time. A field with a default is optional in an
argument, but always present in a result.
"""

from __future__ import annotations

import collections.abc
import dataclasses
import datetime
import decimal
import enum
import pathlib
import types
import typing
import uuid
from typing import Any, Literal, Union

import attrs
import msgspec

from graft.plan.python_types import DICTS, field_annotations, is_model, unwrap_annotation
from graft.plan.types import one_of, optional
from graft.usercode.secret import Secret
from graft.utilities.type_hints import field_hints
from graft.values.defaults import fields_of
from graft.values.registry import registered

_SCALARS: dict[Any, Any] = {
    str: "string",
    int: "int",
    float: "float",
    bool: "bool",
    None: "none",
    type(None): "none",
    datetime.date: "date",
    datetime.datetime: "datetime",
    datetime.timedelta: "duration",
    # These are strings in JSON. (Graft's own "bytes" type is an integer size.)
    bytes: "string",
    bytearray: "string",
    uuid.UUID: "string",
    decimal.Decimal: "string",
    datetime.time: "string",
    pathlib.Path: "string",
    Secret: "string",
    pathlib.PurePath: "string",
    **dict.fromkeys(DICTS, "record"),
    list: ("list", "any"),
    tuple: ("list", "any"),
    set: ("list", "any"),
    frozenset: ("list", "any"),
}
_LISTS = (
    list,
    set,
    frozenset,
    collections.abc.Sequence,
    collections.abc.MutableSequence,
    collections.abc.Iterable,
    collections.abc.Collection,
    collections.abc.Set,
)
_MAPPINGS = (*DICTS, collections.abc.Mapping, collections.abc.MutableMapping)

_Usage = Literal["argument", "result", "form"]


def type_tree(annotation: Any, *, argument: bool) -> Any:
    """Return the type tree for the annotation of an argument or a result."""
    return _tree(annotation, "argument" if argument else "result", ())


def form_tree(annotation: Any) -> Any:
    """Return the type of the input to ask a user for. It is not for validation, since a pydantic model accepts more."""
    return _tree(annotation, "form", ())


def _tree(annotation: Any, usage: _Usage, seen: tuple[Any, ...]) -> Any:
    annotation = unwrap_annotation(annotation)
    try:
        if annotation in _SCALARS:
            return _SCALARS[annotation]
    except TypeError:  # not hashable
        return "any"
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is Literal:
        return ("enum", tuple(arguments)) if all(isinstance(option, (str, int)) for option in arguments) else "any"
    if origin in (Union, types.UnionType):
        return one_of(_tree(option, usage, seen) for option in arguments)
    if origin is tuple:
        return ("list", _tree(arguments[0], usage, seen) if len(set(arguments) - {...}) == 1 else "any")
    if origin in _LISTS:
        return ("list", _tree(arguments[0], usage, seen))
    if origin in _MAPPINGS:
        return ("table", _tree(arguments[1], usage, seen)) if arguments[0] is str else "record"
    return _class_tree(annotation, usage, seen) if isinstance(annotation, type) else "any"


def _class_tree(cls: type[Any], usage: _Usage, seen: tuple[Any, ...]) -> Any:
    if issubclass(cls, enum.Enum):
        values = tuple(member.value for member in cls)
        return ("enum", values) if values and all(isinstance(value, (str, int)) for value in values) else "any"
    for scalar in (bool, int, float, str, datetime.datetime, datetime.date, datetime.timedelta):
        if issubclass(cls, scalar):
            return _SCALARS[scalar]
    if cls in seen:  # a recursive class has no finite type tree
        return "record"
    if cls in registered:
        return "any"
    if is_model(cls) and usage == "form":
        return _model_form_tree(cls, (*seen, cls))
    if is_model(cls):
        # As an argument, pydantic validates it.
        return "any" if usage == "argument" else _model_tree(cls, (*seen, cls))
    fields = class_fields(cls)
    if fields is None:
        return "record" if issubclass(cls, dict) else ("list", "any") if issubclass(cls, (list, tuple, set)) else "any"
    return (
        "record",
        tuple((name, _field_tree(hint, omittable, usage, (*seen, cls))) for name, hint, omittable in fields),
    )


def _model_tree(cls: Any, seen: tuple[Any, ...]) -> Any:
    fields = {name: _tree(hint, "result", seen) for name, hint in (field_annotations(cls) or {}).items()}
    if cls.__pydantic_root_model__:
        return fields["root"]
    is_open = cls.model_config.get("extra") == "allow" or not fields
    return "record" if is_open else ("record", tuple(fields.items()))


def _model_form_tree(cls: Any, seen: tuple[Any, ...]) -> Any:
    fields = {}
    for name, field in cls.model_fields.items():
        key = field.validation_alias if isinstance(field.validation_alias, str) else name
        tree = _tree(field.annotation, "form", seen)
        fields[key] = tree if field.is_required() else optional(tree)
    if cls.__pydantic_root_model__:
        return next(iter(fields.values()))
    return ("record", tuple(fields.items())) if fields else "record"


def _field_tree(
    hint: Any, omittable: Literal["never", "argument", "always"], usage: _Usage, seen: tuple[Any, ...]
) -> Any:
    tree = _tree(hint, usage, seen)
    absent = omittable == "always" or (usage != "result" and omittable == "argument")
    return optional(tree) if absent else tree


Field = tuple[str, Any, Literal["never", "argument", "always"]]


def class_fields(cls: type[Any]) -> list[Field] | None:
    """Return each field's name, annotation and when it may be omitted, or None if `cls` is not a record class."""
    if not (attrs.has(cls) or dataclasses.is_dataclass(cls) or typing.is_typeddict(cls) or _is_struct(cls)):
        return None
    hints = field_hints(cls)
    if typing.is_typeddict(cls):
        return [(name, hint, "never" if _is_required(cls, name, hint) else "always") for name, hint in hints.items()]
    return [(name, hints.get(name, Any), "argument" if default else "never") for name, default in _defaults(cls)]


def _is_required(cls: Any, name: str, hint: Any) -> bool:
    """Check the hint first, because `__required_keys__` misses `NotRequired` in string annotations."""
    origin = typing.get_origin(hint)
    if origin in (typing.Required, typing.NotRequired):
        return origin is typing.Required
    return name in cls.__required_keys__


def _is_struct(cls: type[Any]) -> bool:
    return issubclass(cls, msgspec.Struct)


def _defaults(cls: Any) -> list[tuple[str, bool]]:
    """Return each field's name and whether it has a default."""
    if attrs.has(cls):
        return [(field.name, field.default is not attrs.NOTHING) for field in attrs.fields(cls) if field.init]
    if dataclasses.is_dataclass(cls):
        missing = dataclasses.MISSING
        return [
            (field.name, field.default is not missing or field.default_factory is not missing)
            for field in dataclasses.fields(cls)
            if field.init
        ]
    return [(field.key, field.default is not msgspec.NODEFAULT) for field in fields_of(cls)]
