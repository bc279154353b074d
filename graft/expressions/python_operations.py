"""Evaluate the `python` form: an operation on the Python values behind its stored operands.

The compiler (`graft_dsl.lowering`) uses the form only where the plain operation would give a different result.
Operations that select values (`max`, `sorted`, set operators) return them as they were stored.
"""

from __future__ import annotations

import decimal
import operator
from collections.abc import Callable
from typing import Any, Final

from graft.errors import AbsentValue, ExpressionError
from graft.expressions import operators
from graft.expressions.budget import Meter, Strictness
from graft.expressions.compiler import FAILURES, Compiler, Run, with_location
from graft.expressions.conditions import TESTING_FUNCTIONS, check_arguments
from graft.expressions.dates import COMPARISONS, check_wall_clock_order
from graft.expressions.functions import DATE_FUNCTIONS
from graft.expressions.python_values import decode, encode
from graft.expressions.text import MAX_WIDTH, null_error, spec_problem
from graft.expressions.trees import Tree, brief, operation_of
from graft.expressions.typed_operands import is_null, is_true, printable, with_tags
from graft.plan.python_types import PythonType, either, iterated_type, key_type, parse_python_type, part_type
from graft.plan.tags import view

ARITHMETIC: Final[dict[str, Callable[..., Any]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
    "//": operator.floordiv,
    "%": operator.mod,
    "**": operator.pow,
    "unary -": operator.neg,
    "unary +": operator.pos,
    "abs": abs,
    "round": round,
    "int": int,
}
_OPERATIONS: Final[dict[str, Callable[..., Any]]] = {
    **operators.NATIVE,
    **ARITHMETIC,
    "bit_and": operator.and_,
    "bit_or": operator.or_,
    "len": len,
    "index": operator.getitem,
    "bit_not": lambda value: ~value if type(value) is int else not value,
    "in": lambda item, container: item in container,
    "not in": lambda item, container: item not in container,
    "count": lambda items, value: items.count(value),
    "slice": lambda value, start, stop: value[start:stop],
    "sum": lambda items: sum(items, type(items[0])() if items else 0),
}
_CONTEXT: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""Python's default context, spelled out: a task in this process may have changed the current one."""
DECODING_COST: Final = 8
"""The operations charged for decoding one value."""


def compile_operation(compiler: Compiler, tree: Tree) -> Run:
    """Compile a `python` form, which holds an operation and the Python types of its operands. Raises ValueError.

    `&` and `|` also stand for `and` and `or`, which Python cannot overload. All operands are evaluated, so to imitate
    a short circuit, an error in the second one is dropped if the first decides the result.
    """
    _, inner, texts, _ = tree
    name, operand_trees = operation_of(inner)
    if name == "unpack":  # needs no decoding; the form only keeps it from members that lack the function
        return compiler.compile(inner)
    types = [parse_python_type(text) for text in texts]
    if len(types) != len(operand_trees) or (name == "fmt" and spec_problem(inner[2])):
        raise ValueError(f"a malformed Python operation: {name}")
    first, *others = map(compiler.compile, operand_trees)
    keywords = {key: compiler.compile(value) for key, value in inner[3]} if inner[0] == "call" else {}
    apply = with_tags(name, lambda meter, *values, **options: _apply(meter, name, list(values), types, options))
    # A Decimal or an enum member is stored as text, but is not tested as text.
    is_tested = name in TESTING_FUNCTIONS and not types[0].rich_names & {"Decimal", "enum", "key"}
    refused = compiler.false_words

    def run(meter: Meter) -> Any:
        values = [first(meter)]
        try:
            values += [operand(meter) for operand in others]
        except ExpressionError:
            is_logic = (
                name in ("bit_and", "bit_or") and type(view(values[0])) is not int and "set" not in types[0].names
            )
            if is_logic and is_true(values[0]) is (name == "bit_or"):  # a guard, as in `(x != None) & x.ready`
                return values[0]
            raise
        if is_tested:
            check_arguments(meter.strictness, name, values, operand_trees, refused)
        if name == "fmt" and is_null(values[0]) and Strictness.NULL in meter.strictness:
            raise null_error(brief(operand_trees[0]))
        options = {key: value(meter) for key, value in keywords.items()}
        try:
            # The thread's own context could differ between members, and the result must not.
            with decimal.localcontext(_CONTEXT):
                if name == "fmt":
                    meter.spend(1, 3 * MAX_WIDTH)
                    return format(decode(printable(meter, values[0]), types[0]), inner[2])
                return apply(meter, *values, **options)
        except ZeroDivisionError:
            raise with_location(ExpressionError("division by zero"), tree) from None
        except decimal.DecimalException as error:
            raise with_location(
                ExpressionError(f"the Decimal operation failed ({type(error).__name__})"), tree
            ) from None
        except (*FAILURES, AttributeError) as error:
            raise with_location(error, tree) from None

    return run


def _apply(meter: Meter, name: str, values: list[Any], types: list[PythonType], options: dict[str, Any]) -> Any:
    """Apply an operation to stored values, decoding them as `types` where it needs the Python values.

    Operations that select among their operands return the stored values, so they come before the general case, which
    computes a new one. `bool` and look-ups come first: they do not pay for decoding the whole of their operands.
    """
    if name == "bool":
        return _is_true(values[0], types[0])
    if name == "index" and type(values[0]) is not str:
        return _look_up(meter, values[0], values[1], types)
    meter.spend(0, meter.visit(values, DECODING_COST))
    if name in DATE_FUNCTIONS and (call := DATE_FUNCTIONS[name].call):
        return call(meter, decode(values[0], types[0]), *values[1:], **options)
    if name in COMPARISONS and either(types).rich_names & {"zoned", "datetime"} == {"zoned"}:
        check_wall_clock_order(list(map(decode, values, types, strict=False)))
    if name in ("min", "max", "sorted"):
        return _select(name, values, types, options)
    if name in ("any", "all", "count") and len(values) == 1:
        truths = [_is_true(item, iterated_type(types[0])) for item in operators.iterate(values[0])]
        return sum(truths) if name == "count" else any(truths) if name == "any" else all(truths)
    if name == "sum" and type(values[0]) is dict:
        values = [list(values[0])]
    decoded = list(map(decode, values, types, strict=False))
    if name in ("-", "bit_and", "bit_or") and all(type(value) is frozenset for value in decoded):
        members = _OPERATIONS[name](*decoded)
        stored: dict[Any, Any] = {}
        for item in (*values[0], *values[1]):
            stored.setdefault(decode(item, part_type(types[0])), item)
        return [item for member, item in stored.items() if member in members]
    if name in ("bit_and", "bit_or") and not all(isinstance(value, int) for value in values):
        left, right = values
        if name == "bit_and":
            return left and right
        if type(left) is type(right) is dict:
            return left | right
        return left or right
    return _compute(meter, name, values, decoded)


def _compute(meter: Meter, name: str, values: list[Any], decoded: list[Any]) -> Any:
    kinds = set(map(type, decoded))
    if name in operators.BINARY and kinds <= {int, float, bool}:
        return operators.BINARY[name](meter, *decoded)
    if name in operators.BINARY and kinds & {str, tuple}:
        return operators.BINARY[name](meter, *values)
    if name == "*" and bytes in kinds:
        data, times = decoded if type(decoded[0]) is bytes else decoded[::-1]
        meter.spend(0, 3 * len(data) * max(times, 0))
    if name == "%" and bytes in kinds:
        raise ExpressionError("cannot format bytes with `%`")
    if name == "round" and len(values) == 2 and abs(values[1]) > MAX_WIDTH:
        raise ExpressionError(f"round() takes at most {MAX_WIDTH} digits")
    return encode(_OPERATIONS[name](*decoded))


def _is_true(value: Any, type_: PythonType) -> bool:
    if value is not None and type_.names == {"enum"}:
        return True
    return bool(decode(value, type_) if type(value) is str and type_.names & {"Decimal", "key"} else value)


def _look_up(meter: Meter, container: Any, key: Any, types: list[PythonType]) -> Any:
    target, keys = decode(key, types[1]), key_type(types[0])
    if type(container) is not dict:
        return operators.item(container, target)
    if str(key) in container:
        return container[str(key)]
    meter.spend(DECODING_COST * len(container))
    for stored, value in container.items():
        if decode(stored, keys) == target:
            return value
    raise AbsentValue(f"there is no key {key!r}")


def _select(name: str, values: list[Any], types: list[PythonType], options: dict[str, Any]) -> Any:
    items, type_ = (operators.iterate(values[0]), iterated_type(types[0])) if len(values) == 1 else (values, types[0])
    if name == "sorted":
        return sorted(items, key=lambda item: decode(item, type_), **options)
    return (min if name == "min" else max)(items, key=lambda item: decode(item, type_), **options)
