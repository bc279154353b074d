"""The check of the JSON that a worker converts to a `Decimal`, a tuple or the like (`graft.plan.param_types`)."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

from graft.plan import Plan
from graft.plan.param_types import PARSED_TYPES, is_stricter, param_types
from graft.plan.python_types import (
    FLOAT,
    INT,
    MAPPINGS,
    NUMBERS,
    SEQUENCES,
    PythonType,
    generic,
    key_type,
    part_type,
    stored_type,
)
from graft.plan.tags import has_tags
from graft.plan.types import problems as type_problems

_CLASSES: Final[dict[str, type]] = {cls.__name__: cls for cls in (Decimal, UUID, time, bytes)}
_INT_KEY: Final = generic("key", INT)
_KEY_CLASSES: Final = {PythonType("date"): date, PythonType("datetime"): datetime, generic("key", FLOAT): float}


def malformed_params(plan: Plan, params: Mapping[str, Any]) -> dict[str, str]:
    """Return the first problem of each param that a worker could not convert."""
    problems = {}
    types = param_types(plan)
    for param in plan.root.params if types else ():
        value = params.get(param.name)
        # A value with tags has the types that a Python caller gave it, and is not converted.
        if param.name not in types or has_tags(value) or msgspec.json.encode(value).decode() == param.default:
            continue
        if found := next(_malformed(types[param.name], value, param.name), None):
            path, part, expected = found
            if param.secret:
                problems[param.name] = f"`{param.name}`: expected {expected}"
            else:
                problems[param.name] = f"`{path}`: expected {expected}, got {part!r:.60}"
    return problems


def _malformed(type_: PythonType, value: Any, path: str) -> Iterator[tuple[str, Any, str]]:
    if not is_stricter(type_):
        return
    if type(value) is str and (names := type_.names - NUMBERS - SEQUENCES - MAPPINGS) and names <= _CLASSES.keys():
        for name in names:
            with suppress(msgspec.ValidationError):
                msgspec.convert(value, _CLASSES[name])
                return
        yield path, value, " or ".join(PARSED_TYPES[name] for name in sorted(names))
    if type_ == _INT_KEY and not re.fullmatch("-?[0-9]+", value):
        yield path, value, "an integer as a key"
    if type(value) is list and type_.names == {"tuple"} and all(len(one.args) != len(value) for one in type_.members):
        yield path, value, f"{len(type_.members[0].args)} items"
    for index, item in enumerate(value) if type(value) is list else ():
        item_type = part_type(type_, index)
        if item_type.name in {"str", "date", "datetime", *NUMBERS} and type_problems(stored_type(item_type), item):
            yield f"{path}[{index}]", item, stored_type(item_type)
        yield from _malformed(item_type, item, f"{path}[{index}]")
    for key, item in value.items() if type(value) is dict else ():
        if key_class := _KEY_CLASSES.get(key_type(type_)):
            try:
                msgspec.convert(key, key_class, strict=False)
            except msgspec.ValidationError:
                yield path, key, f"a {key_class.__name__} as a key"
        yield from _malformed(key_type(type_), key, path)
        yield from _malformed(part_type(type_, key), item, f"{path}.{key}")
