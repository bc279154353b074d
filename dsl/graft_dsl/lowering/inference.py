"""Inference of the Python type of one expression, with rewrites of the operations that need it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from msgspec.structs import replace

from graft.errors import ExpressionError
from graft.expressions import evaluate
from graft.expressions.dates import PARTS
from graft.expressions.functions import DATE_FUNCTIONS
from graft.expressions.trees import COMPARE, Tree, operation_of, with_operands
from graft.plan.python_types import (
    ANY,
    BOOL,
    STR,
    PythonType,
    either,
    from_stored,
    generic,
    iterated_type,
    parse_python_type,
    part_type,
    record,
    sequence,
    stored_type,
)
from graft.plan.types import assignable, kind
from graft_dsl.expressions import Parsed, Problem
from graft_dsl.lowering.rules import IN_TASK, Resolution, UnsupportedOperation, resolve_operation

_SAMPLES: Final = {"date": "2000-01-01", **dict.fromkeys(("datetime", "zoned", "str", "Any"), "2000-01-01T00:00:00Z")}
_NUMBERS: Final = frozenset({"timedelta", "int", "float"})

Typed = tuple[Tree, PythonType]
_WITHOUT_FIELDS: Final = frozenset({"Decimal", "date", "datetime", "time", "timedelta", "UUID", "bytes"})
_LOGIC: Final = {"bit_and": "and", "bit_or": "or"}


# Date functions. They always use the `python` form, which requires members that have them.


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


# Expressions


class ExpressionLowering:
    """The rewriting of one parsed expression. `variable` returns the type of a variable by its name."""

    def __init__(self, parsed: Parsed, variable: Callable[[str], PythonType], *, strict: bool) -> None:
        self.problems: list[Problem] = []
        self._parsed, self._variable, self._strict = parsed, variable, strict
        self._locals: dict[str, PythonType] = {}
        self._origins: list[tuple[Tree, Tree]] = []  # each new tree, and the parsed one that it replaces
        self._rejected: list[Tree] = []

    def run(self, *, is_condition: bool) -> tuple[Parsed, PythonType]:
        """Return the rewritten expression, whose parts keep their source spans, and its type."""
        parsed = self._parsed
        if parsed.problems:
            return parsed, ANY
        tree, type_ = (self._condition(parsed.tree), BOOL) if is_condition else self._lower(parsed.tree)
        if tree == parsed.tree:
            return parsed, type_
        return replace(
            parsed,
            tree=tree,
            parts=[*parsed.parts, *(new for new, _ in self._origins)],
            offsets=[*parsed.offsets, *(offset for _, old in self._origins for offset in parsed.span(old))],
            broken=set(map(id, self._rejected)),
        ), type_

    def _lower(self, tree: Tree) -> Typed:
        try:
            lowered, type_ = self._form(tree)
        except UnsupportedOperation as error:
            lowered, type_ = self._reject(tree, str(error), error.suggestion)
        self._origins.append((lowered, tree))
        return lowered, type_

    def _reject(self, tree: Tree, message: str, suggestion: str | None) -> Typed:
        self.problems.append(Problem("GR130", message, *self._parsed.span(tree), suggestion=suggestion))
        self._rejected.append(("list", tree))  # a new tree, which the type checker skips
        return self._rejected[-1], ANY

    def _form(self, tree: Tree) -> Typed:
        match tree:
            case ("const", value):
                return tree, from_stored(kind(value))
            case ("var" | "local" as form, name):
                return tree, self._variable(name) if form == "var" else self._locals.get(name, ANY)
            case ("attr", inner, name):
                return self._field(tree, self._lower(inner), name)
            case ("unary", "not", inner):
                return ("unary", "not", self._condition(inner)), BOOL
            case ("and" | "or" as word, *operands):
                return self._logic(word, list(map(self._lower, operands)))
            case ("if", condition, *branches):
                trees, types = _unzip(list(map(self._lower, branches)))
                return ("if", self._condition(condition), *trees), either(types)
            case ("list" | "format" as form, *parts):
                trees, types = _unzip(list(map(self._lower, parts)))
                return (form, *trees), sequence(types) if form == "list" else STR
        special = {"dict": self._dict, "compare": self._compare, "call": self._call}.get(tree[0])
        if tree[0] in ("listcomp", "dictcomp"):
            special = self._comprehension
        return special(tree) if special else self._operation(tree, list(map(self._lower, operation_of(tree)[1])))

    def _field(self, tree: Tree, base: Typed, name: str) -> Typed:
        inner, type_ = base
        if type_.members and all(name in PARTS.get(member, ()) for member in type_.names):
            return self._date_call(tree, ("call", "date_part", (), ()), [base, (("const", name), STR)])
        if len(type_.members) == 1:
            (member,) = type_.members
            if member.name == "namedtuple" and name in member.fields:
                return ("index", inner, ("const", member.fields.index(name))), part_type(member, name)
            if member.name == "enum" and name == "value":
                return inner, member.args[0]
            if self._strict and member.name in _WITHOUT_FIELDS:
                return self._reject(tree, f"a flow cannot read `.{name}` of a {member.name}", IN_TASK)
        elif any(member.name == "namedtuple" and name in member.fields for member in type_.members):
            return self._reject(tree, f"a flow cannot read `.{name}` of a union with a NamedTuple", IN_TASK)
        return ("attr", inner, name), part_type(type_, name)

    def _condition(self, tree: Tree) -> Tree:
        """Lower an expression of which only the truthiness matters."""
        try:
            lowered, type_ = self._lower(tree)
            return self._truth((_as_logic(lowered), type_))
        except UnsupportedOperation as error:
            return self._reject(tree, str(error), error.suggestion)[0]

    def _truth(self, value: Typed) -> Tree:
        resolution = resolve_operation("bool", (value[1],), self._strict)
        return _wrap(("call", "bool", (value[0],), ()), resolution) if resolution.operands else value[0]

    def _logic(self, word: str, operands: list[Typed]) -> Typed:
        trees, types = _unzip(operands)
        tests = [self._truth(operand) for operand in operands[:-1]]
        if tests == trees[:-1]:
            return (word, *trees), either(types)
        tree = trees[-1]
        for test, operand in reversed(list(zip(tests, trees, strict=False))):
            tree = ("if", test, tree, operand) if word == "and" else ("if", test, operand, tree)
        return tree, either(types)

    def _dict(self, tree: Tree) -> Typed:
        keys, key_types = _unzip([self._lower(key) for key, _ in tree[1:]])
        values, types = _unzip([self._lower(value) for _, value in tree[1:]])
        lowered = ("dict", *zip(keys, values, strict=True))
        if all(key[0] == "const" for key in keys) and set(key_types) <= {STR}:
            return lowered, record({key[1]: type_ for key, type_ in zip(keys, types, strict=True)})
        return lowered, generic("dict", either(key_types), either(types))

    def _comprehension(self, tree: Tree) -> Typed:
        outer, generators = self._locals, []
        for names, source, conditions in tree[-1]:
            items, type_ = self._lower(source)
            item = iterated_type(type_)
            bound = {name: item if len(names) == 1 else part_type(item, n) for n, name in enumerate(names)}
            self._locals = self._locals | bound
            generators.append((names, items, tuple(map(self._condition, conditions))))
        trees, types = _unzip(list(map(self._lower, tree[1:-1])))
        self._locals = outer
        return (tree[0], *trees, tuple(generators)), generic(tree[0].removesuffix("comp"), *types)

    def _compare(self, tree: Tree) -> Typed:
        operators = [operator for operator, _ in tree[2]]
        operands = [self._lower(tree[1]), *(self._lower(operand) for _, operand in tree[2])]
        links = [
            self._operation(("compare", left[0], ((operator, right[0]),)), [left, right])[0]
            for operator, left, right in zip(operators, operands, operands[1:], strict=False)
        ]
        if any(link[0] == "python" for link in links):
            return links[0] if len(links) == 1 else ("and", *links), BOOL
        first, *rest = _unzip(operands)[0]
        return ("compare", first, tuple(zip(operators, rest, strict=True))), BOOL

    def _call(self, tree: Tree) -> Typed:
        _, name, arguments, keywords = tree
        operands = list(map(self._lower, arguments))
        if name == "now_of_run":
            return tree, PythonType("datetime")
        if name == "as_type":
            try:
                return operands[0][0], _refine(parse_python_type(str(_constant(arguments[1]) or "")), operands[0][1])
            except ValueError as error:
                return self._reject(arguments[1], str(error), "a literal such as 'Decimal' or 'list[date]'")
        if name == "unpack":
            trees, types = _unzip(operands)
            return _wrap(with_operands(tree, trees), Resolution(types[0], types)), types[0]
        if name == "column":
            return self._column(tree, *operands)
        options = {key: self._lower(value) for key, value in keywords}
        call = ("call", name, arguments, tuple((key, value) for key, (value, _) in options.items()))
        if name in DATE_FUNCTIONS:
            return self._date_call(tree, call, operands)
        lowered, type_ = self._operation(call, operands)
        if name.startswith("bit_") and lowered[0] != "python":
            if name in _LOGIC:
                return self._logic(_LOGIC[name], operands)
            return ("unary", "not", self._truth(operands[0])), BOOL
        if "default" in options:
            type_ = either((type_, options["default"][1]))
            lowered = (*lowered[:3], str(type_)) if lowered[0] == "python" else lowered
        return lowered, type_

    def _date_call(self, tree: Tree, call: Tree, operands: list[Typed]) -> Typed:
        trees, types = _unzip(operands)
        call = with_operands(call, trees)
        try:
            resolution = resolve_date_call(call, types)
        except ExpressionError as error:
            return self._reject(tree, error.message, None)
        return _wrap(call, resolution), resolution.result

    def _column(self, tree: Tree, records: Typed, name: Typed) -> Typed:
        row, key = part_type(records[1]), _constant(name[0])
        type_ = generic("list", part_type(row, key))
        if row.name == "namedtuple" and key in row.fields:
            field, _ = self._field(tree, (("local", "row"), row), key)
            return ("listcomp", field, ((("row",), records[0], ()),)), type_
        return ("call", "column", (records[0], name[0]), ()), type_

    def _operation(self, tree: Tree, operands: list[Typed]) -> Typed:
        name = operation_of(tree)[0]
        trees, types = _unzip(operands)
        lowered = with_operands(tree, trees)
        strings = [tree[1] for tree, type_ in operands if tree[0] == "const" and type_ == STR]
        if strings and "Decimal" in either(types).names:
            if name in COMPARE and not _is_numeric(strings[0]):  # `price == "n/a"`
                return lowered, BOOL
            if name == "+" and self._strict and _is_numeric(strings[0]):
                raise UnsupportedOperation(name, types)
        if name == "bit_or" and "Flag" in either(types).names and any(map(_may_be_negative, operands)):
            raise UnsupportedOperation(name, types)  # the result depends on the members of the class
        resolution = resolve_operation(name, tuple(types), self._strict)
        if name == "index" and not resolution.operands:
            return lowered, part_type(types[0], _constant(trees[1]))
        return _wrap(lowered, resolution) if resolution.operands else lowered, resolution.result


def _as_logic(tree: Tree) -> Tree:
    """In a condition, take a value of unknown type as a boolean if it is negated or combined with a boolean."""
    match tree:
        case ("python", ("call", "bit_and" | "bit_or" | "bit_not" as name, arguments, _), types, _):
            if not either(map(parse_python_type, types)).names <= {"bool", "Any"}:
                return tree
            operands = list(map(_as_logic, arguments))
            if name == "bit_not":
                return ("unary", "not", *operands)
            if "bool" in types or any(operand[0] in ("and", "or") for operand in operands):
                return (_LOGIC[name], *operands)
    return tree


def _refine(declared: PythonType, inferred: PythonType) -> PythonType:
    """Fill the unknown parts of a declared type, such as the references inside of a literal."""
    if declared == ANY:
        return inferred
    if declared.fields:
        parts = zip(declared.fields, declared.args, strict=True)
        fields = {
            name: _refine(part, part_type(inferred, n if declared.name == "namedtuple" else name))
            for n, (name, part) in enumerate(parts)
        }
        return record(fields, declared.name, declared.label)
    if declared.name in ("list", "dict"):
        return generic(declared.name, *declared.args[:-1], _refine(declared.args[-1], part_type(inferred)))
    if declared.name == "tuple":
        return generic("tuple", *(_refine(part, part_type(inferred, n)) for n, part in enumerate(declared.args)))
    if declared.name == "union" and ANY in declared.args:
        return either((declared, *(member for member in inferred.members if member.rich_names)))
    return declared


def _wrap(tree: Tree, resolution: Resolution) -> Tree:
    return ("python", tree, tuple(map(str, resolution.operands)), str(resolution.result))


def _unzip(pairs: Sequence[Typed]) -> tuple[list[Tree], list[PythonType]]:
    return [tree for tree, _ in pairs], [type_ for _, type_ in pairs]


def _constant(tree: Tree) -> Any:
    return tree[1] if tree[0] == "const" and isinstance(tree[1], (str, int)) else None


def _may_be_negative(operand: Typed) -> bool:
    tree, type_ = operand
    return "int" in type_.names and "Flag" not in type_.names and not (tree[0] == "const" and tree[1] >= 0)


def _is_numeric(text: str) -> bool:
    try:
        return Decimal(text).is_finite()
    except InvalidOperation:
        return False
