"""Conversion between attrs records and protobuf messages, derived from the records' type annotations.

A record and its message share their name and field names. The generator of `records.proto` uses the same mapping:

- Scalars map to scalars. Integers are unsigned.
- `X | None` maps to `optional X`, and `tuple[X, ...]` to `repeated X`.
- `Mapping[str, X]` maps to `map<string, X>`, for scalar X.
- A nested record maps to its message.
- `graft.api.wire.SPECIAL` defines the remaining types.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final

import attrs
from attrs import frozen
from google.protobuf.message import Message

from graft.utilities.type_hints import strict_hints

SCALARS: Final = {str: "string", int: "uint64", float: "double", bool: "bool", bytes: "bytes"}

Convert = Callable[[Any], Any]


@frozen
class Shape:
    """The wire form of a type: its declaration in `records.proto`, and converters where they are needed."""

    proto: str
    pack: Convert | None = None
    unpack: Convert | None = None
    is_optional: bool = False


@frozen
class _Compiled:
    """The precomputed converters for one record class, since a run may have thousands of steps."""

    values_of: Callable[[Any], tuple[Any, ...]]
    fields: tuple[tuple[str, Convert | None, Convert | None, bool], ...]  # name, pack, unpack, is_optional
    message: Any


def wire_fields(record: type) -> list[attrs.Attribute[Any]]:
    """Return the fields that are not marked with `graft.api.runs.LOCAL`."""
    return [field for field in attrs.fields(record) if not field.metadata.get("local")]


class Codec:
    """A converter for records. `special` supplies the shapes of types that the default mapping does not cover."""

    def __init__(self, special: Mapping[Any, Shape]) -> None:
        self._special = special
        self._cache: dict[type, _Compiled] = {}

    def shapes(self, record: type) -> tuple[tuple[str, Shape], ...]:
        """Return the name and shape of each field. Raises TypeError for an unsupported type."""
        hints = strict_hints(record)
        return tuple((field.name, self._shape(hints[field.name])) for field in wire_fields(record))

    def _shape(self, hint: Any) -> Shape:
        if hint in self._special:
            return self._special[hint]
        if hint in SCALARS:
            return Shape(SCALARS[hint])
        if attrs.has(hint):
            return Shape(hint.__name__, self.pack, lambda message: self.unpack(hint, message))
        origin, arguments = typing.get_origin(hint), typing.get_args(hint)
        if origin is tuple and arguments[1:] == (Ellipsis,):
            inner = self._shape(arguments[0])
            return Shape(f"repeated {inner.proto}", _elementwise(inner.pack), _elementwise(inner.unpack) or tuple)
        if origin in (dict, Mapping) and arguments[0] is str and arguments[1] in SCALARS:
            # Protobuf maps are unordered.
            return Shape(f"map<string, {SCALARS[arguments[1]]}>", None, lambda entries: dict(sorted(entries.items())))
        if type(None) in arguments and len(arguments) == 2:
            inner = self._shape(next(argument for argument in arguments if argument is not type(None)))
            return Shape(f"optional {inner.proto}", inner.pack, inner.unpack, is_optional=True)
        raise TypeError(f"cannot map the type {hint} to a protobuf field")

    def _compiled(self, record: type) -> _Compiled:
        compiled = self._cache.get(record)
        if compiled is None:
            fields = self.shapes(record)
            compiled = self._cache[record] = _Compiled(
                _tuple_getter([name for name, _ in fields]),
                tuple((name, shape.pack, shape.unpack, shape.is_optional) for name, shape in fields),
                _message_class(record),
            )
        return compiled

    def pack(self, record: Any) -> Message:
        """Convert a record to its message."""
        compiled = self._compiled(type(record))
        values = {}
        for (name, convert, _, is_optional), value in zip(compiled.fields, compiled.values_of(record), strict=True):
            if value or (value is not None and (is_optional or convert is not None)):  # omit defaults
                values[name] = value if convert is None else convert(value)
        return compiled.message(**values)

    def unpack[T](self, record: type[T], message: Any) -> T:
        """Convert a message to a record. Raises ValueError or PlanError for malformed values."""
        has = message.HasField
        values: dict[str, Any] = {}
        for name, _, convert, is_optional in self._compiled(record).fields:
            if is_optional and not has(name):
                values[name] = None
            else:
                value = getattr(message, name)
                values[name] = value if convert is None else convert(value)
        return record(**values)


def _tuple_getter(names: list[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Return an `attrgetter` that returns a tuple even for fewer than two names."""
    return attrgetter(*names) if len(names) > 1 else lambda record: tuple(getattr(record, name) for name in names)


def _elementwise(convert: Convert | None) -> Convert | None:
    return None if convert is None else lambda values: tuple([convert(value) for value in values])


def _message_class(record: type) -> Any:
    from graft.transport.proto import records_pb2  # imported late: this module is needed to generate it

    return getattr(records_pb2, record.__name__)
