"""The captured values by which a replay tells inline steps apart that have no `key`.

Only immutable values count, because a replay does not repeat what earlier steps did to the others. The result is part
of `Call.digest`, so a change to it needs a new `HISTORY_VERSION`.
"""

from __future__ import annotations

import dataclasses
import dis
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import lru_cache, partial
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType
from typing import Any, Final
from uuid import UUID

import attrs
import msgspec

from graft.async_flows.loop import FlowLoop
from graft.plan.python_types import FROZENDICT, is_model
from graft.values.defaults import default_fields, fields_of

_SCALARS: Final = (type(None), str, bytes, int, float, Decimal, date, timedelta, Enum, UUID, PurePath)
_SCALARS_OF_VERSION_3: Final = (time, complex, Fraction, range, IPv4Address, IPv6Address, IPv4Network, IPv6Network)
_MUTABLE: Final = ...  # stands for a value that does not count


def captured_values(function: object, loop: FlowLoop) -> dict[str, Any]:
    """Return the immutable parts of a closure's inputs by name."""
    inputs = _inputs(function)
    plain = {name: value for name, value in inputs.items() if _is_plain(value)}
    parts = {name: _immutable_part(value, (), loop) for name, value in inputs.items() if name not in plain}
    parts = {name: part for name, part in parts.items() if part is not _MUTABLE}
    if parts and loop.follows_version_3():
        return plain | parts
    return plain


def _inputs(function: object) -> dict[str, Any]:
    if isinstance(function, partial):
        positional = {str(index): argument for index, argument in enumerate(function.args)}
        return _inputs(function.func) | positional | function.keywords
    if isinstance(function, MethodType):
        return {"self": function.__self__} if _is_frozen(type(function.__self__)) else {}
    if not isinstance(function, FunctionType):
        return {"self": function} if _is_frozen(type(function)) else {}
    code = function.__code__
    names = reversed(code.co_varnames[: code.co_argcount])
    values = dict(zip(names, reversed(function.__defaults__ or ()), strict=False))
    values |= function.__kwdefaults__ or {}
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        if name not in assigned_variables(code):
            # Reading a variable that is not bound yet raises.
            with suppress(ValueError):
                values[name] = cell.cell_contents
    return values


@lru_cache(maxsize=1024)
def assigned_variables(code: CodeType) -> frozenset[str]:
    """Return the `nonlocal` variables of a closure, which a replay leaves as they were."""
    return frozenset(item.argval for item in dis.get_instructions(code) if item.opname == "STORE_DEREF")


def _is_plain(value: object) -> bool:
    """Return whether a value counts in a history of any version."""
    if isinstance(value, (tuple, frozenset)):
        return all(map(_is_plain, value))
    return isinstance(value, _SCALARS)


def _immutable_part(value: Any, ancestors: tuple[int, ...], loop: FlowLoop) -> object:
    """Return a value as tuples, frozen sets and scalars, or `_MUTABLE` if nothing of it counts."""
    if isinstance(value, _SCALARS + _SCALARS_OF_VERSION_3) or _is_plain(value):
        return value
    if id(value) in ancestors:
        return _MUTABLE
    ancestors = (*ancestors, id(value))
    if isinstance(value, (tuple, frozenset)):
        items = tuple(_immutable_part(item, ancestors, loop) for item in value)
        if all(item is _MUTABLE for item in items):
            return _MUTABLE
        return items if isinstance(value, tuple) else frozenset(items)
    if type(value) is FROZENDICT and loop.follows_version_4():
        return frozenset(tuple(_immutable_part(part, ancestors, loop) for part in entry) for entry in value.items())
    if not _is_frozen(type(value)):
        return _MUTABLE
    names = _identifying_fields(value)
    fields = ((name, _immutable_part(getattr(value, name, None), ancestors, loop)) for name in names)
    return type(value).__name__, frozenset(field for field in fields if field[1] is not _MUTABLE)


def _is_frozen(cls: Any) -> bool:
    """Return whether a class is a record whose fields are declared not to change."""
    if dataclasses.is_dataclass(cls):
        options = cls.__dataclass_params__  # type: ignore[union-attr]
        return bool(options.frozen or options.unsafe_hash)
    if attrs.has(cls):
        return bool(cls.__setattr__.__name__ == "_frozen_setattrs")
    if issubclass(cls, msgspec.Struct):
        return bool(cls.__struct_config__.frozen)
    return is_model(cls) and bool(cls.model_config.get("frozen"))


def _identifying_fields(record: Any) -> list[str]:
    """Return the fields that a record compares. Those at their default are left out, so that a class can gain some."""
    cls: Any = type(record)
    ignored = {field.name for field in default_fields(record)}
    if dataclasses.is_dataclass(cls):
        ignored.update(field.name for field in dataclasses.fields(cls) if not field.compare or field.hash is False)
    elif attrs.has(cls):
        ignored.update(field.name for field in attrs.fields(cls) if not field.eq)
    return [field.name for field in fields_of(cls) if field.name not in ignored]
