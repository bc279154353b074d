"""Records as messages of protobuf, and back: derived from the fields of the records, so that each is written once.

Message and record have the same name, and so have their fields. How a field is written follows from its type:

=====================  ========================  ================================================================
in the record          in the message            remark
=====================  ========================  ================================================================
`str` … `bytes`        `string` … `bytes`        numbers are never negative
`X | None`             `optional X`              None is left out
`tuple[X, ...]`        `repeated X`
`Mapping[str, X]`      `map<string, X>`          X is a plain value
another record         its message
a type of `SPECIAL`    as stands there           see `graft.api.wire`
=====================  ========================  ================================================================

`graft.api.schema` writes `records.proto` by the same table.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, TypeVar

import attrs
from attrs import frozen
from google.protobuf.message import Message

SCALARS: Final = {str: "string", int: "uint64", float: "double", bool: "bool", bytes: "bytes"}

Convert = Callable[[Any], Any]
T = TypeVar("T")


@frozen
class Shape:
    """How a type is written. `proto`: as `records.proto` spells it; `pack`, `unpack`: None where nothing changes."""

    proto: str
    pack: Convert | None = None
    unpack: Convert | None = None
    is_optional: bool = False


@frozen
class _Compiled:
    """What `pack` and `unpack` need of one record, at hand: a run has thousands of steps."""

    values_of: Callable[[Any], tuple[Any, ...]]
    fields: tuple[tuple[str, Convert | None, Convert | None, bool], ...]  # name, pack, unpack, is it optional
    message: Any


def sent_fields(record: type) -> list[attrs.Attribute[Any]]:
    """All but those that only a reader of the data directory sets (`graft.api.runs.LOCAL`)."""
    return [field for field in attrs.fields(record) if not field.metadata.get("local")]


class Codec:
    """`special`: the shapes of types that the rules do not cover."""

    def __init__(self, special: Mapping[Any, Shape]) -> None:
        self._special = special
        self._known: dict[type, _Compiled] = {}

    def shapes(self, record: type) -> tuple[tuple[str, Shape], ...]:
        """The fields of a record, in order. Raises TypeError for a type that cannot be written."""
        hints = typing.get_type_hints(record)
        return tuple((field.name, self._shape(hints[field.name])) for field in sent_fields(record))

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
            return Shape(f"repeated {inner.proto}", _each(inner.pack), _each(inner.unpack) or tuple)
        if origin in (dict, Mapping) and arguments[0] is str and arguments[1] in SCALARS:
            return Shape(
                f"map<string, {SCALARS[arguments[1]]}>", None, lambda found: dict(sorted(found.items()))
            )  # protobuf has no order
        if type(None) in arguments and len(arguments) == 2:
            inner = self._shape(next(each for each in arguments if each is not type(None)))
            return Shape(f"optional {inner.proto}", inner.pack, inner.unpack, is_optional=True)
        raise TypeError(f"a field of the type {hint} has no form in a message")

    def _compiled(self, record: type) -> _Compiled:
        found = self._known.get(record)
        if found is None:
            fields = self.shapes(record)
            found = self._known[record] = _Compiled(
                attrgetter(*(name for name, _ in fields)),
                tuple((name, shape.pack, shape.unpack, shape.is_optional) for name, shape in fields),
                _message_of(record),
            )
        return found

    def pack(self, record: Any) -> Message:
        """The message of a record."""
        compiled = self._compiled(type(record))
        values = {}
        for (name, convert, _, is_optional), value in zip(compiled.fields, compiled.values_of(record), strict=True):
            if value or (value is not None and (is_optional or convert is not None)):  # 0 and "" need not be said
                values[name] = value if convert is None else convert(value)
        return compiled.message(**values)

    def unpack(self, record: type[T], message: Any) -> T:
        """The record of that class which the message holds. Raises ValueError for values that cannot be read, and
        PlanError for a plan."""
        has = message.HasField
        values: dict[str, Any] = {}
        for name, _, convert, is_optional in self._compiled(record).fields:
            if is_optional and not has(name):
                values[name] = None
            else:
                value = getattr(message, name)
                values[name] = value if convert is None else convert(value)
        return record(**values)


def _each(convert: Convert | None) -> Convert | None:
    return None if convert is None else lambda values: tuple([convert(value) for value in values])


def _message_of(record: type) -> Any:
    from graft.transport.proto import records_pb2  # not above: it is made with the help of this module

    return getattr(records_pb2, record.__name__)
