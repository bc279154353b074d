"""Typing rules for operators and functions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from graft.expressions.functions import element
from graft.plan.types import (
    Type,
    assignable,
    head,
    infer,
    is_integer,
    is_number,
    is_string,
    join,
    kind,
    problems,
    required,
)
from graft_dsl.expressions.names import TypeProblem, format_type
from graft_dsl.suggest import closest

_VERBS = {"+": "add", "-": "subtract", "*": "multiply", "/": "divide", "//": "divide", "%": "divide", "**": "raise"}


def number_type(type_: Type) -> Type:
    """Return the arithmetic type of a number: int for sizes, float for durations."""
    return "int" if is_integer(type_) else "float"


def binary_type(op: str, left: Type, right: Type, exponent: Any = None) -> Type | TypeProblem:
    """Return the type of `left op right`. `exponent` is the right operand of `**`, if it is a literal."""
    if is_number(left) and is_number(right):
        are_integers = is_integer(left) and is_integer(right)
        if op == "/":
            return "float"
        if op == "**":
            return "int" if are_integers and type(exponent) is int and exponent >= 0 else "float"
        return "int" if are_integers else "float"
    if op == "+" and (special := _sum(left, right)) is not None:
        return special
    if op == "*" and (special := _repetition(left, right) or _repetition(right, left)) is not None:
        return special
    if "any" in (left, right) and all(_is_valid_operand(op, type_) for type_ in (left, right)):
        return "any"
    return _unsupported_operands(op, left, right)


def _sum(left: Type, right: Type) -> Type | None:
    if is_string(left) and is_string(right):
        return "string"
    if head(left) == head(right) == "list":
        return ("list", join(left[1], right[1]))
    return None


def _repetition(repeated: Type, times: Type) -> Type | None:
    if times != "any" and not is_integer(times):
        return None
    if is_string(repeated):
        return "string"
    return repeated if head(repeated) == "list" else None


def _is_valid_operand(op: str, type_: Type) -> bool:
    if type_ == "any" or is_number(type_):
        return True
    return op in ("+", "*") and (is_string(type_) or head(type_) == "list")


def _unsupported_operands(op: str, left: Type, right: Type) -> TypeProblem:
    verb = _VERBS[op]
    message = f"cannot {verb} {format_type(left)} and {format_type(right)}"
    if op == "-":
        message = f"cannot subtract {format_type(right)} from {format_type(left)}"
    elif op in ("/", "//", "%"):
        message = f"cannot divide {format_type(left)} by {format_type(right)}"
    elif op == "**":
        message = f"cannot raise {format_type(left)} to the power of {format_type(right)}"
    suggestion = None
    if op in ("+", "-") and left in ("date", "datetime"):
        suggestion = f"to shift a {left}, use `{op} duration('1d')`"
    elif op == "+" and (is_string(left) or is_string(right)):
        suggestion = "convert with `str(…)`, or use f'{a}{b}'"
    elif op == "/" and is_string(left) and is_string(right):
        suggestion = "use f'{a}/{b}' to join paths"
    elif is_string(left) or is_string(right):
        suggestion = "convert with `int(…)` or `float(…)`"
    elif "bool" in (left, right):
        suggestion = "convert with `int(…)`"
    return TypeProblem("GR130", message, suggestion)


def check_ordering(op: str, left: Type, right: Type) -> TypeProblem | None:
    """Check `left < right`."""
    if "any" in (left, right):
        other = right if left == "any" else left
        sortable = other in ("any", "bool") or is_number(other) or is_string(other) or head(other) in ("list", "enum")
        return (
            None if sortable else TypeProblem("GR130", f"{format_type(other)} is not orderable", got=format_type(other))
        )
    for test in (is_number, is_string, lambda type_: head(type_) == "list", lambda type_: head(type_) == "enum"):
        if test(left) and test(right):
            return None
    if {left, right} <= {"bool", "int", "float"}:
        return None
    suggestion = "convert with `int(…)` or `float(…)`" if is_string(left) or is_string(right) else None
    return TypeProblem(
        "GR130", f"cannot compare {format_type(left)} with {format_type(right)} using `{op}`", suggestion
    )


def check_containment(item: Type, container: Type) -> TypeProblem | None:
    """Check `item in container`."""
    if container == "any":
        return None
    if is_string(container) or head(container) in ("record", "table"):
        if item == "any" or (is_string(item) if is_string(container) else assignable(item, "string")):
            return None
        message = (
            "`in` on a string requires a string operand" if is_string(container) else "record keys must be strings"
        )
        return TypeProblem("GR130", message, None, "string", format_type(item))
    if head(container) == "list":
        return check_equality("==", item, container[1])
    return TypeProblem(
        "GR130", "unsupported right operand for `in`", None, "list, record or string", format_type(container)
    )


def check_equality(op: str, left: Type, right: Type) -> TypeProblem | None:
    """Report `left == right` if the types do not overlap."""
    if may_equal(left, right):
        return None
    always = "false" if op == "==" else "true"
    return TypeProblem(
        "GR133",
        f"this is always {always}: {format_type(left)} is never {format_type(right)}",
        None,
        format_type(left),
        format_type(right),
    )


def check_literal_equality(op: str, text: str, type_: Type, value: Any) -> TypeProblem | None:
    """Check a comparison of the expression `text` with a literal."""
    plain = required(type_)
    if value is None:
        return None
    if head(plain) == "enum" and not any(member == value for member in plain[1]):
        guess = (
            closest(value, [member for member in plain[1] if isinstance(member, str)])
            if isinstance(value, str)
            else None
        )
        always = "false" if op == "==" else "true"
        suggestion = f"did you mean '{guess}'?" if guess else None
        return TypeProblem(
            "GR133", f"this is always {always}: `{text}` is never {value!r}", suggestion, format_type(plain)
        )
    if plain in ("date", "datetime") and isinstance(value, str) and problems(plain, value):
        return TypeProblem("GR133", f"{value!r} is not a {plain}", None, f"{plain} in ISO 8601 format")
    error = check_equality(op, type_, infer(value))
    if error is not None and is_string(plain) and kind(value) in ("int", "float"):
        return TypeProblem(error.code, error.message, f"'{value}'", error.expected, error.got)
    return error


def may_equal(left: Type, right: Type) -> bool:
    """Return whether values of the two types can compare equal."""
    if head(left) == "optional" and head(right) in ("optional", "none"):
        return True
    if head(right) == "optional" and left == "none":
        return True
    left, right = required(left), required(right)
    if "any" in (left, right) or assignable(left, right) or assignable(right, left):
        return True
    if "enum" in (head(left), head(right)):
        values, other = (left[1], right) if head(left) == "enum" else (right[1], left)
        return (
            any(may_equal(infer(member), other) for member in values)
            if head(other) != "enum"
            else bool({*values} & {*other[1]})
        )
    if head(left) == head(right) and head(left) in ("list", "record", "table"):
        return True
    numbers = {"bool", "int", "float", "bytes", "duration"}
    return (left in numbers and right in numbers) or (is_string(left) and is_string(right))


_ELEMENT_TYPES = {
    "sum": "numbers",
    "min": "numbers or strings",
    "max": "numbers or strings",
    "sorted": "numbers or strings",
}


def check_elements(function: str, types: Sequence[Type]) -> TypeProblem | None:
    """Check the element type of an aggregate function's argument."""
    if function not in _ELEMENT_TYPES or not types:
        return None
    inner = element(types[0]) if len(types) == 1 else types[0]
    if inner in ("any", "bool") or is_number(inner) or head(inner) in ("enum", "union"):
        return None
    if function != "sum" and (is_string(inner) or head(inner) == "list"):
        return None
    field = "use column(items, 'name') to select a field" if head(inner) == "record" else None
    return TypeProblem(
        "GR131",
        f"{function}() takes {_ELEMENT_TYPES[function]}",
        field,
        f"list of {_ELEMENT_TYPES[function]}",
        format_type(types[0]),
    )


def suggest_conversion(text: str, expected: Type, got: Type) -> str | None:
    """Suggest a conversion from `got` to `expected`."""
    target = required(expected)
    if target == "string" and got != "none":
        return f"`str({text})`"
    if target == "int" and got == "float":
        return f"`round({text})` or `int({text})`"
    if target in ("int", "float") and (is_string(got) or got == "bool"):
        return f"`{target}({text})`"
    if target == "bool" and is_string(got):
        return "compare it with `==` or `!=`"  # `bool` would also make "false" true
    if target == "bool" and (is_number(got) or head(got) in ("list", "record", "table")):
        return f"`bool({text})`, or a comparison"
    if head(target) == "list" and head(got) != "union" and assignable(got, target[1]):
        return f"`[{text}]`"
    return None
