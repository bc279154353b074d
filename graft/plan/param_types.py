"""The Python types of the params that accept less than a plan declares, such as a `Decimal`, which is a string there.

With them, a start by name refuses `12,50` for a `Decimal`, although neither its caller nor a member has the code.

They are an entry of `Plan.flow_paths`, the one part of a plan that every supported release passes on unread, and that
comparisons of plans ignore. A field of `Param` would have to wait for a cluster's upgrade, and break older clients.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final

from attrs import evolve

from graft.plan.flow_paths import PARAM_TYPES
from graft.plan.python_types import ANY, PythonType, parse_python_type, record
from graft.plan.records import Plan
from graft.plan.validators import validated_params

PARSED_TYPES: Final = {
    "Decimal": "a decimal number such as 19.99",
    "UUID": "a UUID",
    "time": "a time such as 09:30:00",
    "bytes": "bytes in base64",
}
"""The types that are parsed from a string, each with a description of that."""


def with_param_types(plan: Plan, types: Mapping[str, PythonType]) -> Plan:
    """Record the types of a flow's params. A param with a validator is left to that, which may accept more."""
    validated = validated_params(plan.root)
    strict = {name: type_ for name, type_ in types.items() if name not in validated and is_stricter(type_)}
    if not strict:
        return plan
    return evolve(plan, flow_paths=tuple(sorted({**dict(plan.flow_paths), PARAM_TYPES: str(record(strict))}.items())))


@lru_cache(maxsize=1024)
def is_stricter(type_: PythonType) -> bool:
    """Return whether a type has a part that is parsed from a string, or a tuple of a fixed length."""
    is_parsed = not type_.rich_names.isdisjoint((*PARSED_TYPES, "key"))
    has_dated_keys = type_.name == "dict" and not type_.args[0].names.isdisjoint(("date", "datetime"))
    return is_parsed or has_dated_keys or type_.name in ("tuple", "namedtuple") or any(map(is_stricter, type_.args))


def param_types(plan: Plan) -> dict[str, PythonType]:
    """Return the recorded types by param."""
    types = ANY
    if text := dict(plan.flow_paths).get(PARAM_TYPES):
        with suppress(ValueError):  # A newer release may know further types.
            types = parse_python_type(text)
    return dict(zip(types.fields, types.args, strict=False))
