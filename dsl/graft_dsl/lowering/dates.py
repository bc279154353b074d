"""Type the calls of date functions. They always use the `python` form, which requires members that have them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from graft.errors import ExpressionError
from graft.expressions import evaluate
from graft.expressions.functions import DATE_FUNCTIONS
from graft.expressions.trees import Tree
from graft.plan.python_types import ANY, PythonType, either, from_stored, stored_type
from graft.plan.types import assignable
from graft_dsl.lowering.rules import Resolution, UnsupportedOperation

_SAMPLES: Final = {"date": "2000-01-01", **dict.fromkeys(("datetime", "zoned", "str", "Any"), "2000-01-01T00:00:00Z")}
_NUMBERS: Final = frozenset({"timedelta", "int", "float"})


def resolve_date_call(call: Tree, types: Sequence[PythonType]) -> Resolution:
    """Resolve a call. Raises UnsupportedOperation, or ExpressionError for an invalid literal argument."""
    _, name, arguments, _ = call
    function, names = DATE_FUNCTIONS[name], types[0].names
    for number, type_ in enumerate(types):
        for member in type_.members:
            is_known = member.name in _SAMPLES or member.name in _NUMBERS
            accepted = function.parameter(number).accepts
            if not is_known or not any(assignable(stored_type(member), expected) for expected in accepted):
                raise UnsupportedOperation(name, types)
    if name == "date_replace" and "zoned" in names:
        raise UnsupportedOperation("replace", types)
    _check_literals(call, types[0])
    if (name == "astimezone" and not _is_fixed_offset(arguments[1])) or (name == "datetime" and "zoned" in names):
        return Resolution(PythonType("zoned"), types)
    if callable(function.result):
        return Resolution(ANY if "str" in names else either(types[0].members), types)
    return Resolution(from_stored(function.result), types)


def _is_fixed_offset(zone: Tree) -> bool:
    return zone == ("const", "UTC") or (zone[0] == "const" and str(zone[1]).startswith(("+", "-")))


def _check_literals(call: Tree, type_: PythonType) -> None:
    """Evaluate the call with a sample for its first argument, if all others are literals."""
    _, name, (first, *others), keywords = call
    if first[0] != "const" and type_.name in _SAMPLES and "duration" not in DATE_FUNCTIONS[name].params[0].accepts:
        first = ("const", _SAMPLES[type_.name])
    if all(tree[0] == "const" for tree in (first, *others, *dict(keywords).values())):
        try:
            evaluate(("call", name, (first, *others), keywords), lambda _: None)
        except ExpressionError as error:
            raise ExpressionError(error.message.replace(_SAMPLES["date"], "a date")) from None
