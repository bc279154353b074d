"""The checks of params that a caller with the flow's code makes before it starts a run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import time
from decimal import Decimal
from itertools import islice
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import msgspec

from graft.errors import InvalidParams
from graft.plan.python_types import ANY, MAPPINGS, NUMBERS, SEQUENCES, PythonType, key_type, part_type
from graft.plan.validators import validated_params
from graft.usercode.param_validators import ParamValidator

if TYPE_CHECKING:
    from graft.plan import Plan
    from graft_dsl import Compiled

_PARSED: Final[dict[str, tuple[type, str]]] = {
    "Decimal": (Decimal, "a decimal number such as 19.99"),
    "UUID": (UUID, "a UUID"),
    "time": (time, "a time such as 09:30:00"),
    "bytes": (bytes, "bytes in base64"),
}


def param_types(compiled: Compiled) -> PythonType:
    return next((document.param_types for document in compiled.documents.values()), ANY)


def malformed_params(plan: Plan, types: PythonType, params: Mapping[str, Any]) -> list[str]:
    """Return the problems of the params without a validator that are, or have, a `Decimal`, a `UUID` or the like.

    A plan declares those as strings. It has no validator for them either, since that would change its hash.
    """
    problems = []
    for param in plan.root.params:
        value = params.get(param.name)
        if param.name not in validated_params(plan.root) and msgspec.json.encode(value).decode() != param.default:
            for path, text, expected in islice(_malformed(part_type(types, param.name), value, param.name), 1):
                problem = f"`{param.name if param.secret else path}`: expected {expected}"
                problems.append(problem if param.secret else f"{problem}, got {text[:60]!r}")
    return problems


def _malformed(type_: PythonType, value: Any, path: str) -> Iterator[tuple[str, str, str]]:
    if type_.rich_names.isdisjoint(_PARSED):
        return
    if type(value) is str and (names := type_.names - NUMBERS - SEQUENCES - MAPPINGS) and names <= _PARSED.keys():
        for name in names:
            with suppress(msgspec.ValidationError):
                msgspec.convert(value, _PARSED[name][0])
                return
        yield path, value, " or ".join(_PARSED[name][1] for name in sorted(names))
    for index, item in enumerate(value) if type(value) is list else ():
        yield from _malformed(part_type(type_, index), item, f"{path}[{index}]")
    for key, item in value.items() if type(value) is dict else ():
        yield from _malformed(key_type(type_), key, path)
        yield from _malformed(part_type(type_, key), item, f"{path}.{key}")


def check_param(validator: ParamValidator, stored: Any) -> list[str]:
    """Return the problems of a param in stored form."""
    try:
        validator.validate(stored)
    except ValueError as error:
        return [f"`{validator.__name__}`: {error}"]
    return []


def invalid_params(plan: Plan, problems: list[str]) -> InvalidParams | None:
    lines = (f"  - {problem}" for problem in problems)
    heading = f"the flow `{plan.name}` cannot start with these params:"
    return InvalidParams("\n".join([heading, *lines])) if problems else None
