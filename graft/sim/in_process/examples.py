"""Results and exceptions for the mocked tasks of an async flow, which computes with them as Python objects."""

from __future__ import annotations

import inspect
import os
import typing
from collections import abc
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec

from graft.errors import UsageError
from graft.plan.python_types import bound_annotations, is_model, unwrap_annotation
from graft.sim.exception_classes import classes_named
from graft.usercode.functions import inspect_function
from graft.usercode.node_result import NodeResult
from graft.usercode.structuring import UNIONS
from graft.utilities.type_hints import signature

MAX_LEVELS: Final = 4  # of nesting, below which collections are empty and optional values are None
MESSAGE: Final = "simulated"

_SCALARS: Final[dict[Any, Callable[[int], Any]]] = {
    str: lambda number: "text" if number == 1 else f"text {number}",
    int: int,
    float: float,
    Decimal: Decimal,
    bytes: lambda number: b"%d" % number,
    UUID: lambda number: UUID(int=number, version=4),
    Path: lambda number: Path(f"file-{number}"),
    date: lambda number: date(2027, 1, 14) + timedelta(days=number),
    datetime: lambda number: datetime(2027, 1, 14, 8, tzinfo=UTC) + timedelta(days=number),
    time: lambda number: time(number % 24),
    timedelta: lambda number: timedelta(seconds=number),
    NoneType: lambda number: None,
    None: lambda number: None,
}
_UNTYPED: Final = (Any, object, inspect.Parameter.empty)

Chooser = Callable[[Sequence[Any]], Any]


def first(choices: Sequence[Any]) -> Any:
    return choices[0]


def example_of(annotation: Any, number: int = 1, choose: Chooser = first, level: int = 0) -> Any:
    """Return a value of the annotated type. Raises TypeError, or whatever a constructor raises.

    `number` tells the results of a task apart, and `choose` selects among the members of a union or an enumeration.
    """

    def part(annotation: Any, number: int = number) -> Any:
        return example_of(annotation, number, choose, level + 1)

    annotation = unwrap_annotation(annotation)
    cls = typing.get_origin(annotation) or annotation
    args = typing.get_args(annotation)
    is_deepest = level >= MAX_LEVELS  # A recursive type ends here, in None or in an empty collection.

    if cls in _UNTYPED or cls in _SCALARS:
        return _SCALARS.get(cls, _SCALARS[str])(number)
    if cls in UNIONS:
        if is_deepest and NoneType in args:
            return None
        # None comes last, so that an optional value is present by default.
        return part(choose(sorted(args, key=lambda member: member is NoneType)))
    if cls is typing.Literal or cls is bool:
        return choose(args or (True, False))
    if isinstance(cls, type) and issubclass(cls, Enum):
        return choose(list(cls))
    if cls is NodeResult:
        return part(args[0] if args else Any)
    if not isinstance(cls, type):
        raise TypeError(f"{annotation} is not supported")

    # Records come before collections, because a `TypedDict` is also a mapping.
    if (fields := bound_annotations(annotation)) is not None:
        return _record_example(cls, fields, part)
    return _collection_example(cls, args, () if is_deepest else (1, 2), part)


def _record_example(cls: Any, fields: abc.Mapping[str, Any], part: Callable[..., Any]) -> Any:
    """Return an instance of a class with fields. `part` makes the example of a field."""
    if is_model(cls):
        return cls.model_construct(**{name: part(fields[name]) for name in cls.model_fields})
    accepted = fields if typing.is_typeddict(cls) else signature(cls).parameters
    # attrs takes a private field under its name without the underscore.
    return cls(**{name.lstrip("_"): part(hint) for name, hint in fields.items() if name.lstrip("_") in accepted})


def _collection_example(cls: Any, args: tuple[Any, ...], numbers: Sequence[int], part: Callable[..., Any]) -> Any:
    """Return a collection with an item for each of `numbers`, unless its type fixes the length. Raises TypeError."""
    if cls is tuple and args and args[-1] is not ...:
        return tuple(map(part, args))
    item_type = args[0] if args else Any
    if issubclass(cls, abc.Mapping):
        value_type = args[1] if len(args) > 1 else Any
        items = {part(item_type, number): part(value_type, number) for number in numbers}
        mapping: Any = dict if inspect.isabstract(cls) else cls
        return mapping(items)
    if cls in (list, tuple, set, frozenset) or (cls.__module__.startswith("collections") and args):
        concrete: Any = cls
        if inspect.isabstract(cls):
            concrete = set if issubclass(cls, abc.Set) else list
        return concrete(part(item_type, number) for number in numbers)
    raise TypeError(f"{cls.__name__} is not supported")


def is_vague(annotation: Any) -> bool:
    """Return whether an annotation leaves a value or its items untyped, so that an example may not suit its reader."""
    annotation = unwrap_annotation(annotation)
    return annotation in (*_UNTYPED, dict, list, tuple, set) or any(map(is_vague, typing.get_args(annotation)))


def json_form(example: Any) -> Any:
    """Return an example as a user would submit it. Raises TypeError."""
    return msgspec.to_builtins(example, str_keys=True, order="deterministic", enc_hook=_json_part)


def _json_part(value: Any) -> Any:
    return value.model_dump(mode="json") if is_model(type(value)) else os.fspath(value)


def example_error(name: str, namespaces: Iterable[dict[str, Any]]) -> BaseException:
    """Return an exception of the class with this name, preferring one in `namespaces`. Raises UsageError."""
    classes = classes_named(name, namespaces)
    if len(classes) != 1:
        problem = f"{'several exception classes are' if classes else 'no exception class is'} named `{name}`"
        raise UsageError(f"cannot simulate `python.{name}`: {problem}", hint="import the class in the flow's module")
    (cls,) = classes
    with suppress(Exception):  # a constructor may reject the examples
        if not inspect.isfunction(cls.__init__):
            return cls(MESSAGE)
        _, *params = inspect_function(name, cls.__init__).params.values()
        return cls(**{param.name: example_of(param.annotation) for param in params if param.required})
    error = cls.__new__(cls)
    error.args = (MESSAGE,)
    return error
