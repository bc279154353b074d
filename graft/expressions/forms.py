"""Compile functions for all expression forms except comprehensions and `python`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from graft.errors import AbsentValue, ExpressionError
from graft.expressions import operators
from graft.expressions.budget import UNREAD, Meter, Strictness
from graft.expressions.compiler import FAILURES, CompileForm, Compiler, Run, with_location
from graft.expressions.conditions import TESTING_FUNCTIONS, check_arguments, holds
from graft.expressions.functions import FUNCTIONS
from graft.expressions.text import null_error, spec_problem, to_formatted, to_text
from graft.expressions.trees import COMPARE, Tree, brief
from graft.expressions.typed_operands import is_null, is_true, printable, stored, with_tags
from graft.plan.tags import TAG, field_view, has_tags, view


def _const(compiler: Compiler, tree: Tree) -> Run:
    _, value = tree
    if isinstance(value, (int, float)):
        operators.number(value)
    return lambda meter: value


def _var(compiler: Compiler, tree: Tree) -> Run:
    _, name = tree
    compiler.reads += 1
    slot = compiler.looked_up.get(name)
    if slot is None:
        slot = compiler.looked_up[name] = compiler.slots
        compiler.slots += 1

    def var(meter: Meter) -> Any:
        value = meter.slots[slot]
        if value is UNREAD:
            try:
                value = meter.slots[slot] = meter.lookup(name)
            except ExpressionError as error:
                raise with_location(error, tree) from None
            if isinstance(value, (dict, list)):
                meter.has_tags = meter.has_tags or has_tags(value)
        return value

    return var


def _local(compiler: Compiler, tree: Tree) -> Run:
    slot = compiler.names[tree[1]]
    compiler.reads += 1
    return lambda meter: meter.slots[slot]


def _attr(compiler: Compiler, tree: Tree) -> Run:
    _, inner, name = tree
    base = compiler.compile(inner)

    def attr(meter: Meter) -> Any:
        value = base(meter)
        try:
            return value[name]
        except TypeError, LookupError:
            pass
        try:
            return operators.field(*field_view(value, name))
        except ExpressionError as error:
            raise with_location(error, tree) from None

    return attr


def _index(compiler: Compiler, tree: Tree) -> Run:
    base, index = compiler.compile(tree[1]), compiler.compile(tree[2])

    def item(meter: Meter) -> Any:
        value, at = base(meter), index(meter)
        try:
            return operators.item(*field_view(value, at)) if meter.has_tags else operators.item(value, at)
        except ExpressionError as error:
            raise with_location(error, tree) from None

    return item


def _slice(compiler: Compiler, tree: Tree) -> Run:
    _, inner, *bounds = tree
    base = compiler.compile(inner)
    start, stop = ((lambda meter: None) if bound is None else compiler.compile(bound) for bound in bounds)

    def part(meter: Meter) -> Any:
        value, first, last = base(meter), start(meter), stop(meter)
        try:
            return operators.get_slice(meter, view(value), view(first), view(last))
        except FAILURES as error:
            raise with_location(error, tree) from None

    return part


def _unary(compiler: Compiler, tree: Tree) -> Run:
    _, op, inner = tree
    operand = compiler.compile(inner)
    if op == "not":
        refused = compiler.false_words
        return lambda meter: not holds(meter.strictness, operand(meter), inner, refused)
    operate = with_tags("unary", {"-": operators.negate, "+": operators.unary_plus}[op])

    def unary(meter: Meter) -> Any:
        value = operand(meter)
        try:
            return operate(meter, value)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return unary


def _binary(compiler: Compiler, tree: Tree) -> Run:
    _, op, left_tree, right_tree = tree
    operate, native, plain = with_tags(op, operators.BINARY[op]), operators.NATIVE.get(op), operators.PLAIN
    left, right = compiler.compile(left_tree), compiler.compile(right_tree)
    if (
        op in operators.NATIVE_WITH_CONSTANT
        and right_tree[0] == "const"
        and type(right_tree[1]) in plain
        and right_tree[1]
    ):
        return _binary_with_constant(left, operators.NATIVE_WITH_CONSTANT[op], right_tree[1], operate, tree)

    def binary(meter: Meter) -> Any:
        lhs, rhs = left(meter), right(meter)
        try:
            if native is not None and type(lhs) in plain and type(rhs) in plain:
                value = native(lhs, rhs)
                if -0x3FFF_FFFF < value < 0x3FFF_FFFF:  # small enough to skip the range check
                    return value
            return operate(meter, lhs, rhs)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return binary


def _binary_with_constant(
    left: Run, native: Callable[[Any, Any], Any], number: float, operate: Callable[..., Any], tree: Tree
) -> Run:
    """Specialize `_binary` for a constant right operand, saving a call."""
    plain = operators.PLAIN

    def binary(meter: Meter) -> Any:
        lhs = left(meter)
        try:
            if type(lhs) in plain:
                value = native(lhs, number)
                if -0x3FFF_FFFF < value < 0x3FFF_FFFF:
                    return value
            return operate(meter, lhs, number)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return binary


_WITH_NULL: Final = ((("==", ("const", None)),), (("!=", ("const", None)),))


def _compare(compiler: Compiler, tree: Tree) -> Run:
    _, first_tree, rest = tree
    first = compiler.compile(first_tree)
    steps = [(with_tags(op, operators.COMPARE[op]), compiler.compile(operand)) for op, operand in rest]
    if not steps or not {op for op, _ in rest} <= COMPARE:
        raise ValueError("a comparison without operators")
    if first_tree[0] == "attr" and rest in _WITH_NULL:  # an optional field may be left out
        first = _default(first, lambda meter: None)
    if len(steps) == 1:
        return _compare_once(first, *steps[0], operators.NATIVE.get(rest[0][0]), tree)

    def compare(meter: Meter) -> Any:
        left = first(meter)
        for operate, operand in steps:
            right = operand(meter)
            try:
                if not operate(meter, left, right):
                    return False
            except FAILURES as error:
                raise with_location(error, tree) from None
            left = right
        return True

    return compare


def _compare_once(
    first: Run, operate: Callable[..., bool], second: Run, native: Callable[..., bool] | None, tree: Tree
) -> Run:
    plain = operators.PLAIN

    def compare(meter: Meter) -> Any:
        left, right = first(meter), second(meter)
        if native is not None and type(left) in plain and type(right) in plain:
            return native(left, right)
        try:
            return operate(meter, left, right)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return compare


def _compile_operands(compiler: Compiler, trees: tuple[Tree, ...]) -> list[Run]:
    if not trees:
        raise ValueError("an operator without operands")
    return [compiler.compile(tree) for tree in trees]


def _and(compiler: Compiler, tree: Tree) -> Run:
    first, *rest = _compile_operands(compiler, tree[1:])
    refused = compiler.false_words
    if len(rest) == 1:
        second = rest[0]
        return lambda meter: second(meter) if holds(meter.strictness, left := first(meter), tree[1], refused) else left

    def both(meter: Meter) -> Any:
        value = first(meter)
        for tested, operand in zip(tree[1:], rest, strict=False):
            if not holds(meter.strictness, value, tested, refused):
                break
            value = operand(meter)
        return value

    return both


def _or(compiler: Compiler, tree: Tree) -> Run:
    first, *rest = _compile_operands(compiler, tree[1:])
    if len(rest) == 1:
        second = rest[0]
        return lambda meter: value if is_true(value := first(meter)) else second(meter)

    def either(meter: Meter) -> Any:
        value = first(meter)
        for operand in rest:
            value = value if is_true(value) else operand(meter)
        return value

    return either


def _if(compiler: Compiler, tree: Tree) -> Run:
    condition, then, otherwise = (compiler.compile(part) for part in tree[1:])
    refused = compiler.false_words
    return lambda meter: (then if holds(meter.strictness, condition(meter), tree[1], refused) else otherwise)(meter)


def _list(compiler: Compiler, tree: Tree) -> Run:
    items = [compiler.compile(item) for item in tree[1:]]
    size = 56 + 8 * len(items)

    def build(meter: Meter) -> list[Any]:
        meter.size -= size
        return [item(meter) for item in items]

    return build


def _dict(compiler: Compiler, tree: Tree) -> Run:
    pairs = [(compiler.compile(key), compiler.compile(value)) for key, value in tree[1:]]
    size = 64 + 100 * len(pairs)
    if all(key[0] == "const" and isinstance(key[1], str) and key[1] != TAG for key, _ in tree[1:]):
        named = [(key[1], run) for (key, _), (_, run) in zip(tree[1:], pairs, strict=True)]

        def build(meter: Meter) -> dict[str, Any]:
            meter.size -= size
            return {name: run(meter) for name, run in named}

        return build

    def build_computed(meter: Meter) -> Any:
        meter.size -= size
        result = {}
        for key, run in pairs:
            name = view(key(meter))
            if type(name) is not str:
                raise with_location(ExpressionError("table keys must be strings"), tree)
            result[name] = run(meter)
        return stored(meter, result)

    return build_computed


def _interpolated(operand: Run, tree: Tree) -> Run:
    """Refuse null as the value of an operand that becomes part of a string."""
    if tree[0] == "const" and tree[1] is not None:
        return operand

    def checked(meter: Meter) -> Any:
        value = operand(meter)
        if is_null(value) and Strictness.NULL in meter.strictness:
            raise null_error(brief(tree))
        return value

    return checked


def _joined(operand: Run, tree: Tree) -> Run:
    """Refuse null among the items of `join`."""

    def checked(meter: Meter) -> Any:
        value = operand(meter)
        if Strictness.NULL in meter.strictness and type(items := view(value)) is list:
            for index, item in enumerate(items):
                if is_null(item):
                    hint = f"leave it out with `[x for x in {brief(tree)} if x != null]`, or give `x` a `default`"
                    raise null_error(brief(("index", tree, ("const", index))), hint)
        return value

    return checked


def _format(compiler: Compiler, tree: Tree) -> Run:
    parts = [_interpolated(compiler.compile(part), part) for part in tree[1:]]

    def build(meter: Meter) -> str:
        values = [part(meter) for part in parts]
        try:
            texts = [to_text(meter, printable(meter, value)) for value in values]
            meter.spend(0, 49 + sum(map(len, texts)))
        except FAILURES as error:
            raise with_location(error, tree) from None
        return "".join(texts)

    return build


def _fmt(compiler: Compiler, tree: Tree) -> Run:
    _, inner, spec = tree
    if problem := spec_problem(spec):
        raise ValueError(problem)
    operand = _interpolated(compiler.compile(inner), inner)

    def build(meter: Meter) -> str:
        value = operand(meter)
        try:
            return to_formatted(meter, printable(meter, value), spec)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return build


def _call(compiler: Compiler, tree: Tree) -> Run:
    _, name, argument_trees, keyword_trees = tree
    function = FUNCTIONS[name]
    if misuse := function.misuse(len(argument_trees), [key for key, _ in keyword_trees]):
        raise ValueError(misuse)
    if name == "now_of_run":
        return compiler.compile(("attr", ("var", "run"), "started_at"))
    if name == "as_type":
        return compiler.compile(argument_trees[0])
    if name.startswith("bit_"):
        return compiler.compile(("python", tree, ("Any",) * len(argument_trees), "Any"))
    arguments = [compiler.compile(argument) for argument in argument_trees]
    keywords = [(key, compiler.compile(value)) for key, value in keyword_trees]
    if function.call is None:
        return _default(*arguments)
    if name in TESTING_FUNCTIONS and len(arguments) == 1:
        arguments = [_tested_argument(name, arguments[0], argument_trees[0], compiler.false_words)]
    if name == "str":
        arguments[0] = _interpolated(arguments[0], argument_trees[0])
    if name == "join":
        arguments[0] = _joined(arguments[0], argument_trees[0])
    if not keywords and len(arguments) == 1:
        return _call_one(with_tags(name, function.call), arguments[0], tree)
    return _call_many(with_tags(name, function.call), arguments, keywords, tree)


def _tested_argument(function: str, argument: Run, tree: Tree, refused: frozenset[str]) -> Run:
    def tested(meter: Meter) -> Any:
        value = argument(meter)
        check_arguments(meter.strictness, function, (value,), (tree,), refused)
        return value

    return tested


def _default(value: Run, otherwise: Run) -> Run:
    def default(meter: Meter) -> Any:
        try:
            result = value(meter)
        except AbsentValue:
            result = None
        return otherwise(meter) if is_null(result) else result

    return default


def _call_one(call: Callable[..., Any], argument: Run, tree: Tree) -> Run:
    def called(meter: Meter) -> Any:
        value = argument(meter)
        try:
            return call(meter, value)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return called


def _call_many(call: Callable[..., Any], arguments: list[Run], keywords: list[tuple[str, Run]], tree: Tree) -> Run:
    def called(meter: Meter) -> Any:
        values = [argument(meter) for argument in arguments]
        named = {key: argument(meter) for key, argument in keywords}
        try:
            return call(meter, *values, **named)
        except FAILURES as error:
            raise with_location(error, tree) from None

    return called


FORMS: Final[dict[str, CompileForm]] = {
    "const": _const,
    "var": _var,
    "local": _local,
    "attr": _attr,
    "index": _index,
    "slice": _slice,
    "unary": _unary,
    "binary": _binary,
    "compare": _compare,
    "and": _and,
    "or": _or,
    "if": _if,
    "list": _list,
    "dict": _dict,
    "format": _format,
    "fmt": _fmt,
    "call": _call,
}
