"""Conversion to plain JSON, for the values that cross between a run and its callers. They carry no tags."""

from __future__ import annotations

import dataclasses
import math
import os
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

import attrs
import msgspec

from graft.errors import InvalidParams
from graft.plan.calls import MAX_SENT_DEPTH
from graft.plan.nesting import nests_deeper
from graft.plan.python_types import field_values, is_lazy_text
from graft.values.subclasses import as_built_in, is_subclass_without_codec


def encode_json(value: Any, subject: str) -> bytes:
    """Encode a published field, a reply or a chunk. Raises InvalidParams."""
    try:
        data = msgspec.json.encode(value if type(value) is str else to_json(value, subject))
    except (ValueError, RecursionError) as error:  # such as a lone surrogate
        raise InvalidParams(f"{subject} cannot be stored as JSON: {error}") from None
    if nests_deeper(data, MAX_SENT_DEPTH):
        raise InvalidParams(f"{subject} nests deeper than {MAX_SENT_DEPTH} levels")
    return data


def to_json(value: Any, subject: str) -> Any:
    """Convert a value to JSON data. Raises InvalidParams."""
    try:
        return _plain(value)
    except (TypeError, ValueError, RecursionError) as error:
        hint = "pass numbers, strings, dates, containers, dataclasses or pydantic models"
        raise InvalidParams(f"{subject} cannot be stored as JSON: {error}", hint=hint) from None


def _plain(value: Any) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{value} is not a finite number")
    if isinstance(value, (set, frozenset)):  # sorted, so that another process repeats the same params
        return sorted(map(_plain, value), key=repr)
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        keys = msgspec.to_builtins(dict.fromkeys(value), str_keys=True, enc_hook=_unwrap)
        if len(keys) < len(value):
            raise ValueError("two keys are the same string")
        return dict(zip(keys, map(_plain, value.values()), strict=True))
    if isinstance(value, timedelta):
        return value.total_seconds()
    if dataclasses.is_dataclass(value) or attrs.has(type(value)):
        return _plain(field_values(value))
    plain = msgspec.to_builtins(value, builtin_types=(timedelta,), enc_hook=_unwrap)
    return plain if plain is value else _plain(plain)


def _unwrap(value: Any) -> Any:
    if isinstance(value, str) and is_subclass_without_codec(value):
        return as_built_in(value)
    if is_lazy_text(value):
        return as_built_in(str(value))
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, datetime):  # a subclass, such as `pandas.Timestamp`
        return value.isoformat()
    if hasattr(type(value), "model_dump"):  # its JSON mode would replace secrets with asterisks
        return _plain(value.model_dump(by_alias=True, round_trip=True))
    if type(value).__module__.startswith("pydantic") and "Url" in type(value).__name__:
        return str(value)
    if type(value).__module__ == "numpy" and value.shape == () and value.dtype.kind in "biufU":
        return value.item()
    raise TypeError(f"it contains a value of type {type(value).__name__}")
