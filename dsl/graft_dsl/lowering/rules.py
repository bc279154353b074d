"""Decide how one operation treats the Python types of its operands.

`strict` is true for flows written in Python. A flow file treats a `timedelta` as seconds and `bytes`, paths and enums
as their stored form, so fewer operations differ there.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import product
from typing import Any, Final

from attrs import frozen

from graft.expressions.functions import FUNCTIONS
from graft.expressions.python_operations import ARITHMETIC
from graft.expressions.trees import COMPARE
from graft.plan.python_types import (
    ANY,
    BOOL,
    FLOAT,
    INT,
    JSON_NAMES,
    MAPPINGS,
    NUMBERS,
    SEQUENCES,
    STR,
    PythonType,
    either,
    from_stored,
    generic,
    iterated_type,
    key_type,
    part_type,
)

Types = Sequence[PythonType]

_SAMPLES: Final[dict[str, Any]] = {
    "int": 2,
    "bool": True,
    "float": 2.0,
    "str": "a",
    "Flag": 2,
    "bytes": b"1",
    "Decimal": Decimal(2),
    "date": date(2000, 1, 1),
    "datetime": datetime(2000, 1, 1, tzinfo=UTC),
    "timedelta": timedelta(1),
}
"""Applying an operator to these tells whether Python defines it, and the type of its result."""
_ADVICE: Final = {
    "zoned": "only the UTC offset is stored: compute in UTC or on the date, or do this in a task",
    "Decimal": "make both operands a `Decimal` (in a flow file `as_type('1.5', 'Decimal')`), or use `float(x)`",
    "Path": "use f'{a}/{b}' to join paths; compute anything else in a task",
    "enum": "use the member's `.value`, or compute this in a task",
}
IN_TASK: Final = "compute this in a task, which receives the Python values"


class UnsupportedOperation(Exception):
    """An operation whose Python result cannot be computed from the stored values."""

    def __init__(self, name: str, types: Types) -> None:
        shown = (" | ".join(dict.fromkeys(map(_type_name, type_.members))) or "None" for type_ in types)
        symbol = {"bit_and": "&", "bit_or": "|", "bit_not": "~", "index": "[]", "slice": "[:]"}.get(name, name)
        super().__init__(f"a flow cannot apply `{symbol.removeprefix('unary ')}` to {' and '.join(shown)}")
        names = either(types).names if len(types) > 1 else ()
        self.suggestion = next((advice for key, advice in _ADVICE.items() if key in names), IN_TASK)


def _type_name(type_: PythonType) -> str:
    return type_.label or {"zoned": "datetime in a named time zone", "key": "dict key"}.get(type_.name, type_.name)


@frozen
class Resolution:
    """An operation's result type, and the types to decode its operands to if the stored forms are not enough."""

    result: PythonType
    operands: Types = ()


@lru_cache(maxsize=1024)
def resolve_operation(name: str, types: tuple[PythonType, ...], strict: bool) -> Resolution:
    """Resolve an operation named by `operation_of`, or raise UnsupportedOperation."""
    if name.startswith("bit_") or (name == "-" and "set" in either(types).names):
        return _bitwise(name, types)
    if name in ARITHMETIC:
        return _arithmetic(name, types, strict)
    # Bytes come before the general rules, which would see their stored form. In `a in b`, the container is last.
    if strict and "bytes" in types[-1 if name in COMPARE else 0].names and (resolution := _on_bytes(name, types)):
        return resolution
    if name in ("in", "not in") or (name == "count" and len(types) == 2):
        return _search(name, types, strict)
    if name in COMPARE:
        return Resolution(BOOL, [either(types)] * 2 if _compares_decoded(name, types, strict) else ())
    if strict and name in ("min", "max", "any", "all") and len(types) == 1 and _is_scalar(types[0]):
        raise UnsupportedOperation(name, types)
    if name in ("min", "max", "sorted"):
        return _ordering(name, types, strict)
    if name in ("bool", "any", "all", "count"):
        # Resolve `bool` of a value, or `any`, `all` or `count` of the items of a collection.
        tested = types[0] if name == "bool" else iterated_type(types[0])
        result = INT if name == "count" else BOOL
        return Resolution(result, types if _tests_decoded(name, tested, strict) else ())
    return _other(name, types, strict)


def _ordering(name: str, types: Types, strict: bool) -> Resolution:
    """Resolve `min`, `max` or `sorted`, of one collection or of several arguments."""
    if len(types) == 1:
        item = iterated_type(types[0])
        decoded = [generic("list", item)]
    else:
        item = either(types)
        decoded = [item] * len(types)
    result = generic("list", item) if name == "sorted" else item
    return Resolution(result, decoded if _compares_decoded(name, [item], strict) else ())


def _is_scalar(type_: PythonType) -> bool:
    return bool(type_.names) and type_.names.isdisjoint(SEQUENCES | MAPPINGS | {"Any"})


def _other(name: str, types: Types, strict: bool) -> Resolution:
    first = types[0]
    if name == "sum":
        item = iterated_type(first)
        added = _arithmetic("+", [item, item], strict)
        if added.operands and "timedelta" in item.names:
            return Resolution(added.result, [generic("list", item)])
        return Resolution(either((added.result, INT)), [generic("list", item)] if added.operands else ())
    if name == "fmt":
        return Resolution(STR, types if "Decimal" in first.names else ())
    if strict and name == "len" and "object" in first.names:
        raise UnsupportedOperation(name, types)
    if name == "index":
        keys = either((key_type(first), types[1]))
        is_decoded = "dict" in first.names and (
            "Decimal" in keys.names
            or (keys.rich_names and not types[1].names <= {"str", "key", "date", "Path", "UUID"})
        )
        return Resolution(part_type(first), [first, keys] if is_decoded else ())
    return Resolution(_structural_result(name, types))


def _structural_result(name: str, types: Types) -> PythonType:
    first = types[0]
    match name:
        case "slice":
            parts = (
                generic("list", part_type(member)) if member.name in SEQUENCES else ANY for member in first.members
            )
            return STR if first == STR else either(parts)
        case "list" | "keys":
            return generic("list", iterated_type(first))
        case "values":
            return generic("list", part_type(first))
        case "dict":
            pairs = part_type(first)
            return first if first.names <= MAPPINGS else generic("dict", part_type(pairs, 0), part_type(pairs, 1))
        case "default":
            return either((*first.members, types[1]))
    result = FUNCTIONS[name].result
    return ANY if callable(result) else from_stored(result)


def _on_bytes(name: str, types: Types) -> Resolution | None:
    results = {"len": INT, "index": INT, "count": INT, "sum": INT, "slice": types[0], "in": BOOL, "not in": BOOL}
    if name in results and "str" not in either(types).names:
        return Resolution(results[name], types)
    if name in COMPARE | {"default", "bool", "str", "json", "hash", "fmt"} or (name in ("min", "max") and types[1:]):
        return None
    raise UnsupportedOperation(name, types)


def _arithmetic(name: str, types: Types, strict: bool) -> Resolution:
    if assumed := _assumed_operand(name, either(types).names, strict):
        types = [either((type_, PythonType(assumed))) if "Any" in type_.names else type_ for type_ in types]
    cases = [_case(name, list(map(_as_number, members)), strict) for members in product(*map(_alternatives, types))]
    if not any(case.operands for case in cases):
        return Resolution(either(case.result for case in cases))
    if any(_is_ambiguous(type_) for type_ in types):
        raise UnsupportedOperation(name, types)
    return Resolution(either(case.result for case in cases), types)


def _assumed_operand(name: str, known: frozenset[str], strict: bool) -> str | None:
    """Return the type with which to read an unknown operand, if Python allows only one that needs decoding."""
    if "Decimal" in known:
        return "Decimal"
    if strict and known == {"bytes", "Any"} and name == "+":
        return "bytes"
    return "timedelta" if strict and known == {"timedelta", "Any"} and name in ("+", "-", "%") else None


def _alternatives(type_: PythonType) -> Types:
    if len(type_.members) > 1 and type_.names - JSON_NAMES:
        return [member for member in type_.members if member != ANY]
    return type_.members


def _is_ambiguous(type_: PythonType) -> bool:
    """Return whether the stored form of a value does not tell which member of a union it is."""
    names = type_.names - {"Any"}
    return len(names - NUMBERS) > 1 or ("timedelta" in names and len(names) > 1)


def _as_number(type_: PythonType) -> PythonType:
    """Unwrap a numeric enum to its value type."""
    return type_.args[0] if type_.name == "enum" and type_.args[0] in (INT, FLOAT) else type_


def _case(name: str, members: Types, strict: bool) -> Resolution:
    """Resolve arithmetic on non-union operands."""
    names = {member.name for member in members}
    if names & SEQUENCES:
        return Resolution(
            generic("list", either(part_type(member) for member in members if member.name not in NUMBERS))
        )
    if name == "+" and "str" in names:  # builds a string from the stored form
        return Resolution(STR)
    rich = names - JSON_NAMES - {"Flag"}
    is_python = bool(rich) and (strict or bool(rich & {"Decimal", "date", "datetime"}))
    # Python itself decides whether the operation exists and what it returns. A type without a sample raises KeyError.
    try:
        result = ARITHMETIC[name](
            *(_SAMPLES[(member.args[0] if member.name == "key" else member).name] for member in members)
        )
    except TypeError, KeyError, ValueError:
        if rich == {"timedelta"} and not (strict and name == "//" and "Any" in names):  # computes with seconds
            return Resolution(ANY if "Any" in names else INT if name == "int" else FLOAT)
        if (strict and rich and not (name == "+" and "Any" in names)) or rich & {"Decimal", "zoned"}:
            raise UnsupportedOperation(name, members) from None
        return Resolution(INT if name == "int" else ANY)
    if rich - {"timedelta"} and not is_python:
        return Resolution(ANY)
    return Resolution(PythonType(type(result).__name__), members if is_python else ())


def _bitwise(name: str, types: Types) -> Resolution:
    """Resolve `&`, `|`, `~` and set difference. On types without these operators, they are boolean logic."""
    both = either(types)
    if name == "bit_not":
        if "Flag" in both.names:
            raise UnsupportedOperation(name, types)
        return Resolution(INT if both == INT else ANY, types) if both.names & {"int", "Any"} else Resolution(BOOL)
    if all(type_.names <= {"dict", "Any"} for type_ in types) and any(member.label for member in both.members):
        raise UnsupportedOperation(name, types)  # a Counter takes the minimum or the maximum of its counts
    if "set" in both.names and both.names <= {"set", "Any"}:
        # Called only to raise if the members cannot be compared. Sets are always decoded.
        _compares_decoded("==", types, True)
        return Resolution(generic("set", part_type(both)), [both, both])
    if all(type_.names & {"int", "bool", "Flag", "Any"} for type_ in types) and both.names != {"bool"}:
        return Resolution(INT if both.names == {"int", "bool"} else either((*types[0].members, types[1])), types)
    if name == "bit_or" and all(type_.names & {"dict", "record", "Any"} for type_ in types):
        if key_type(both).names & {"Decimal", "datetime", "zoned", "time"}:  # equal keys may be stored differently
            raise UnsupportedOperation(name, types)
        return (
            Resolution(both)
            if any(member.label for member in both.members)
            else Resolution(either(both.members), types)
        )
    return Resolution(both)


def _search(name: str, types: Types, strict: bool) -> Resolution:
    item, container = types[::-1] if name == "count" else types
    result = INT if name == "count" else BOOL
    if not container.names & (SEQUENCES | MAPPINGS | {"Any"}):
        return Resolution(result)
    members = iterated_type(container)
    common = either((item, members))
    is_keyed = bool(container.names & MAPPINGS) and bool(common.names & {"enum", "Flag", "datetime"})
    if not _compares_decoded("==", [item, members], strict) and not is_keyed:
        return Resolution(result)
    if is_keyed:
        common = either((common, generic("key", INT)))
    decoded = [common, generic("dict", common, ANY) if container.names & MAPPINGS else generic("list", common)]
    return Resolution(result, decoded[::-1] if name == "count" else decoded)


def _compares_decoded(name: str, types: Types, strict: bool) -> bool:
    """Return whether comparing the stored forms could differ from Python. Raises UnsupportedOperation."""
    if not all(type_.members for type_ in types):  # a comparison with None
        return False
    is_order = name not in ("==", "!=")
    differing = {"Decimal", "set", "time"} | ({"Path", "UUID"} if strict else set())
    if strict and is_order:
        differing |= {"bytes", "key", "datetime", "zoned"}
    common = either(types)
    is_decoded = strict and "zoned" in common.names
    for part in _compared_parts(common):
        if strict and _cannot_compare(part, is_order):
            raise UnsupportedOperation(name, part.members)
        is_decoded |= bool(
            part.names & (differing - {"Path", "UUID"} if "str" in part.names and not is_order else differing)
            or ("key" in part.names and part.names & (NUMBERS | {"Any"}))
            or (part is not common and part.names & {"datetime", "zoned"})
        )
    return is_decoded


def _compared_parts(type_: PythonType) -> Iterator[PythonType]:
    """Yield the union of the types that meet at each position when values of `type_` are compared."""
    if not type_.rich_names:
        return
    yield type_
    keys: dict[str | int | None, None] = {}
    for member in type_.members:
        if member.name in ("tuple", "namedtuple"):
            keys |= dict.fromkeys(range(len(member.args)))
        elif member.name in MAPPINGS:
            keys |= dict.fromkeys(member.fields)
    containers = either(member for member in type_.members if member.name in SEQUENCES | MAPPINGS)
    for key in keys or (None,):
        yield from _compared_parts(part_type(containers, key))
    if "dict" in type_.names:
        yield key_type(containers)


def _cannot_compare(type_: PythonType, is_order: bool) -> bool:
    names = type_.names
    classes = {
        member.label or member.name.replace("zoned", "datetime")
        for member in type_.members
        if member.name in member.rich_names - {"namedtuple", "key", "record", "dict"}
    }
    shapes = [
        frozenset(fields)
        for _, fields in {
            (member.label, member.fields) for member in type_.members if member.label and member.name == "record"
        }
    ]
    return (
        len(classes) > 1
        or len(set(shapes)) < len(shapes)  # two classes with the same fields
        or "object" in names
        or {"Decimal", "str"} <= names
        or (is_order and any(_as_number(member).name in ("enum", "record") for member in type_.members))
    )


def _tests_decoded(name: str, type_: PythonType, strict: bool) -> bool:
    """Return whether the truthiness of the stored form could differ from Python. Raises UnsupportedOperation."""
    differs = bool(type_.names & ({"Decimal", "enum", "key"} if strict else {"Decimal"}))
    if strict and ("object" in type_.names or (differs and _is_ambiguous(type_))):
        raise UnsupportedOperation(name, [type_])
    return differs
