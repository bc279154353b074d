"""The static type checker for expressions.

It makes one bottom-up pass. `any` is compatible with everything and left to the evaluator. An erroneous subtree also
has type `any`, which prevents cascading errors.

Optional values must be narrowed before use, by `x != null`, truthiness, `and`, `or`, `not` or `if`. There are no
assignments, so narrowing is never invalidated.

The checker is sound: if it reports no problem, any value that the evaluator returns has the inferred type.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from msgspec import Struct

from graft.expressions.functions import FUNCTIONS, FunctionParameter, column_type, element
from graft.expressions.trees import FORMS, brief, operation_of, walk
from graft.plan.python_types import parse_python_type, stored_type
from graft.plan.types import (
    Type,
    assignable,
    field_type,
    head,
    infer,
    is_integer,
    is_number,
    is_string,
    is_union,
    join,
    problems,
    required,
    union,
)
from graft_dsl.expressions import names, operands
from graft_dsl.expressions.names import TypeProblem, format_type
from graft_dsl.expressions.parsed import Parsed, Problem, Tree, sort_problems
from graft_dsl.expressions.scope import ExpressionScope

_PATHS = frozenset({"var", "local", "attr", "index"})


class Checked(Struct, frozen=True):
    """An expression's type and its type errors. Whether `null_strings` are errors depends on where it is used."""

    type: Type
    problems: tuple[Problem, ...] = ()
    null_strings: tuple[tuple[Tree, Problem], ...] = ()


def check(parsed: Parsed, scope: ExpressionScope, expected: Type | None = None) -> Checked:
    """Type-check `parsed` in `scope`, optionally against an `expected` type."""
    checker = _Checker(parsed, scope)
    type_ = checker.expect(parsed.tree, "any" if expected is None else expected)
    type_ = "any" if checker.problems and type_ is None else type_
    return Checked(type_, sort_problems(checker.problems), tuple(checker.null_strings))


class _Checker:
    def __init__(self, parsed: Parsed, scope: ExpressionScope) -> None:
        self.parsed = parsed
        self.scope = scope
        self.problems: list[Problem] = []
        self.null_strings: list[tuple[Tree, Problem]] = []
        self.locals: dict[str, Type] = {}
        self.not_null = scope.not_null  # narrowed paths
        self.guarded = 0  # nesting depth within first arguments of default()
        self.path: tuple[Tree, Tree] | None = None  # a full `a.b.c` path, and the prefix being checked

    # Problems

    def report(self, error: TypeProblem, tree: Tree, last: int | None = None) -> Type:
        """Report a problem at `tree`, or at its `last` characters, and return `any`."""
        start, end = self.parsed.span(tree)
        if last is not None:
            start = max(start, end - last)
        self.problems.append(
            Problem(error.code, error.message, start, end, error.expected, error.got, error.suggestion)
        )
        return "any"

    def text(self, tree: Tree) -> str:
        return brief(tree, 60)

    def source_text(self, tree: Tree) -> str:
        start, end = self.parsed.span(tree)
        return self.parsed.text[start:end]

    # Types

    def infer(self, tree: Tree) -> Type:
        """Infer the type of `tree`. Unions become `any`, since no test can narrow them."""
        type_ = self.infer_union(tree)
        return "any" if is_union(type_) else type_

    def infer_union(self, tree: Tree) -> Type:
        """Infer the type of `tree`, keeping unions."""
        if id(tree) in self.parsed.broken:
            return "any"
        form = tree[0]
        type_ = _FORMS[form](self, tree)
        if self.not_null and form in _PATHS and tree in self.not_null:
            return required(type_)
        return type_

    def infer_non_null(self, tree: Tree) -> Type:
        """Infer the type of `tree`, and report it if it may be null."""
        whole = self.path[0] if self.path is not None and self.path[1] is tree else None
        type_ = self.infer(tree)
        if head(type_) == "optional":
            if not self.guarded:
                hint = self.null_hint(tree, type_[1], whole)
                self.report(TypeProblem("GR125", f"`{self.text(tree)}` may be null", hint), tree)
            return type_[1]
        return type_

    def null_hint(self, tree: Tree, type_: Type, whole: Tree | None) -> str:
        """Suggest a fix for the optional `tree`, which may be a prefix of the path `whole`.

        The default must wrap the whole path, because the fallback would lack the fields of `tree`.
        """
        text = self.text(tree)
        if whole is None:
            return f"use `default({text}, …)`, or test it first"
        field = field_type(type_, whole[2]) if whole[0] == "attr" and whole[1] is tree else None
        other = "''" if field is not None and is_string(field) else "…"
        return f"use `default({self.text(whole)}, {other})`, or test `{text}` first"

    def expect(self, tree: Tree, expected: Type) -> Type:
        """Check `tree` against `expected`, descending into literals."""
        if expected == "any" or id(tree) in self.parsed.broken:
            return self.infer(tree)
        target = required(expected)
        if tree[0] == "const":
            if errors := problems(expected, tree[1]):
                self.mismatch(tree, expected, infer(tree[1]), errors[0])
            return infer(tree[1])
        if tree[0] == "list" and head(target) == "list":
            return ("list", union([self.expect(child, target[1]) for child in tree[1:]]))
        if tree[0] == "dict" and head(target) in ("record", "table") and target != "record":
            return self.expect_fields(tree, target)
        if tree[0] == "if":
            return self.branches(tree, expected)
        type_ = self.infer_union(tree)
        if not assignable(type_, expected):
            self.mismatch(tree, expected, type_)
        return "any" if is_union(type_) else type_

    def expect_fields(self, tree: Tree, expected: Type) -> Type:
        for key, value in tree[1:]:
            self.key(key)
            field = field_type(expected, key[1]) if key[0] == "const" and isinstance(key[1], str) else None
            self.expect(value, "any" if field is None else field)
        saved, self.problems = self.problems, []
        type_ = self.infer(tree)
        self.problems = saved
        if expected[0] == "record":
            known = {key[1] for key, _ in tree[1:] if key[0] == "const"}
            computed = any(key[0] != "const" for key, _ in tree[1:])
            for name, field in expected[1]:
                if name not in known and not computed and field != "any" and head(field) != "optional":
                    self.report(
                        TypeProblem("GR132", f"the field `{name}` is missing", expected=format_type(expected)), tree
                    )
        return type_

    def mismatch(self, tree: Tree, expected: Type, got: Type, detail: str | None = None) -> None:
        if head(got) == "optional" and assignable(got[1], expected):
            text = self.text(tree)
            suggestion = f"use `default({text}, …)`, or `… if {text} != null else …`"
            self.report(
                TypeProblem("GR125", f"`{text}` may be null", suggestion, format_type(expected), format_type(got)), tree
            )
            return
        message = detail or f"expected {format_type(expected)}, got {format_type(got)}"
        hint = operands.suggest_conversion(self.text(tree), expected, got)
        self.report(TypeProblem("GR132", message, hint, format_type(expected), format_type(got)), tree)

    # Names and paths

    def _const(self, tree: Tree) -> Type:
        return infer(tree[1])

    def _local(self, tree: Tree) -> Type:
        return self.locals.get(tree[1], "any")

    def _var(self, tree: Tree) -> Type:
        return self.variable(tree, tree)

    def variable(self, tree: Tree, path: Tree) -> Type:
        """Return the type of the variable `tree`, accessed through `path`."""
        name = tree[1]
        if reason := self.scope.reason(name):
            return self.report(TypeProblem("GR124", f"`{name}` cannot be used here: {reason}"), tree)
        type_ = self.scope.types.get(name)
        if type_ is None:
            return self.report(names.unknown_variable(name, self.scope), tree)
        if name in self.scope.maybe_absent and not self.guarded and _success_of(name) not in self.not_null:
            text = self.text(path)
            self.report(TypeProblem("GR123", f"`{name}` may be absent here", f"use `default({text}, …)`"), path)
        return type_

    def base(self, tree: Tree) -> Type:
        """Return the type of the object of an `attr` or `index`. Absence is reported for the whole path."""
        inner = tree[1]
        self.path = (self.path[0] if self.path is not None and self.path[1] is tree else tree, inner)
        root = inner
        while root[0] in ("attr", "index"):
            root = root[1]
        if root[0] != "var" or root[1] not in self.scope.maybe_absent or self.guarded:
            return self.infer_non_null(inner)
        self.variable(root, tree)
        return self.guard(self.infer_non_null, inner)

    def guard(self, type_of: Callable[[Tree], Type], tree: Tree) -> Type:
        """Infer the type of `tree`, allowing it to be absent or null."""
        self.guarded += 1
        type_ = type_of(tree)
        self.guarded -= 1
        return type_

    def _attr(self, tree: Tree) -> Type:
        _, inner, name = tree
        if inner[0] == "var" and inner[1] in self.scope.nodes and inner[1] not in self.scope.types:
            return self.report(names.field_of_node(inner[1], name), tree)
        type_ = self.base(tree)
        if (plain := _without_fields(inner)) is not None:
            first = inner[2][0] if inner[0] == "call" else inner[1] if inner[0] == "or" else None
            hint = None if first is None else f"use `default({self.text(first)}.{name}, {self.text(plain)})`"
            message = f"`{self.text(inner)}` may be {self.text(plain)}, which has no field `{name}`"
            return self.report(TypeProblem("GR121", message, hint), tree)
        field = field_type(type_, name)
        if field is None:
            return self.report(names.unknown_field(self.text(inner), type_, name), tree, len(name))
        return field

    def _index(self, tree: Tree) -> Type:
        _, inner, index = tree
        type_ = self.base(tree)
        index_type = self.infer_non_null(index)
        if type_ == "any":
            return "any"
        if head(type_) in ("record", "table"):
            return self.key_of(tree, type_, index_type)
        if head(type_) == "list" or is_string(type_):
            if not assignable(index_type, "int"):
                container = "list" if head(type_) == "list" else "string"
                error = TypeProblem(
                    "GR130", f"a {container} index must be an int", None, "int", format_type(index_type)
                )
                return self.report(error, index)
            return type_[1] if head(type_) == "list" else "string"
        return self.report(
            TypeProblem("GR130", f"`{self.text(inner)}` is not indexable", None, "list or record", format_type(type_)),
            tree,
        )

    def key_of(self, tree: Tree, type_: Type, index_type: Type) -> Type:
        _, inner, index = tree
        if not assignable(index_type, "string"):
            return self.report(
                TypeProblem("GR130", "record keys must be strings", None, "string", format_type(index_type)), index
            )
        if head(type_) == "table":
            return type_[1]
        if index[0] != "const" or not isinstance(index[1], str):  # may be an error placeholder
            return "any"
        field = field_type(type_, index[1])
        if field is None:
            return self.report(names.unknown_field(self.text(inner), type_, index[1]), index)
        return field

    def _slice(self, tree: Tree) -> Type:
        _, inner, *bounds = tree
        type_ = self.infer_non_null(inner)
        for bound in bounds:
            if bound is not None and not assignable(got := self.infer_non_null(bound), "int"):
                self.report(TypeProblem("GR130", "slice bounds must be ints", None, "int", format_type(got)), bound)
        if type_ == "any" or head(type_) == "list":
            return type_
        if is_string(type_):
            return "string"
        return self.report(
            TypeProblem("GR130", f"`{self.text(inner)}` cannot be sliced", None, "list or string", format_type(type_)),
            tree,
        )

    # Operators

    def _unary(self, tree: Tree) -> Type:
        _, op, operand = tree
        if op == "not":
            self.infer(operand)
            return "bool"
        type_ = self.infer_non_null(operand)
        if type_ == "any" or is_number(type_):
            return type_ if type_ == "any" else operands.number_type(type_)
        return self.report(
            TypeProblem("GR130", f"`{op}` requires a number", None, "number", format_type(type_)), operand
        )

    def _binary(self, tree: Tree) -> Type:
        _, op, left, right = tree
        if op == "-" and (error := names.dashed_node(self.source_text(tree), self.scope)) is not None:
            return self.report(error, tree)
        left_type, right_type = self.infer_non_null(left), self.infer_non_null(right)
        exponent = right[1] if op == "**" and right[0] == "const" else None
        result = operands.binary_type(op, left_type, right_type, exponent)
        if isinstance(result, TypeProblem):
            return self.report(result, tree)
        if op in ("/", "//", "%") and right[0] == "const" and right[1] == 0 and right[1] is not False:
            self.report(TypeProblem("GR130", "division by zero"), tree)
        return result

    def _compare(self, tree: Tree) -> Type:
        left = tree[1]
        for op, right in tree[2]:
            if op in ("==", "!="):
                error = self.equality(op, left, right)
            elif op in ("in", "not in"):
                error = operands.check_containment(self.infer(left), self.infer_non_null(right))
            else:
                error = operands.check_ordering(op, self.infer_non_null(left), self.infer_non_null(right))
            if error is not None:
                self.report(error, tree)
            left = right
        return "bool"

    def equality(self, op: str, left: Tree, right: Tree) -> TypeProblem | None:
        for one, other in ((left, right), (right, left)):
            if other[0] == "const" and id(other) not in self.parsed.broken:
                return operands.check_literal_equality(op, self.text(one), self.infer(one), other[1])
        return operands.check_equality(op, self.infer(left), self.infer(right))

    def _and(self, tree: Tree) -> Type:
        return self.logic(tree, True)

    def _or(self, tree: Tree) -> Type:
        return self.logic(tree, False)

    def logic(self, tree: Tree, truth: bool) -> Type:
        """Check `and` or `or`, narrowing each operand by those before it."""
        before, types = self.not_null, []
        for child in tree[1:]:
            types.append(self.infer(child))
            self.not_null |= facts(child, truth)
        self.not_null = before
        if truth:
            return union(types)
        # `or` skips falsy operands, so only the last can contribute a null.
        return join(union([required(child) for child in types[:-1]]), types[-1]) if len(types) > 1 else types[0]

    def _if(self, tree: Tree) -> Type:
        return self.branches(tree, "any")

    def branches(self, tree: Tree, expected: Type) -> Type:
        _, condition, then, otherwise = tree
        self.infer(condition)
        before, types = self.not_null, []
        for branch, truth in ((then, True), (otherwise, False)):
            self.not_null = before | facts(condition, truth)
            types.append(self.expect(branch, expected))
        self.not_null = before
        return join(*types)

    # Containers and strings

    def _list(self, tree: Tree) -> Type:
        return ("list", union([self.infer(child) for child in tree[1:]]))

    def _dict(self, tree: Tree) -> Type:
        for key, _ in tree[1:]:
            self.key(key)
        types = [(key, self.infer(value)) for key, value in tree[1:]]
        if all(key[0] == "const" and isinstance(key[1], str) for key, _ in types):
            return ("record", tuple({key[1]: type_ for key, type_ in types}.items()))
        return ("table", union([type_ for _, type_ in types]))

    def key(self, key: Tree) -> None:
        type_ = self.infer_non_null(key)
        if not assignable(type_, "string"):
            suggestion = f"`str({self.text(key)})`"
            self.report(
                TypeProblem("GR130", "table keys must be strings", suggestion, "string", format_type(type_)), key
            )

    def _listcomp(self, tree: Tree) -> Type:
        with self.generators(tree[2]):
            return ("list", self.infer(tree[1]))

    def _dictcomp(self, tree: Tree) -> Type:
        with self.generators(tree[3]):
            self.key(tree[1])
            return ("table", self.infer(tree[2]))

    @contextmanager
    def generators(self, generators: tuple[Any, ...]) -> Iterator[None]:
        """Bind a comprehension's variables, and narrow them by its conditions."""
        before, known = self.locals, self.not_null
        for targets, items, conditions in generators:
            inner = self.iterated(items)
            # Drop facts about shadowed variables.
            self.not_null = frozenset(path for path in self.not_null if not _mentions(path, targets))
            self.locals = self.locals | dict.fromkeys(targets, self.unpacked(items, inner, len(targets)))
            for condition in conditions:
                self.infer(condition)
                self.not_null |= facts(condition, True)
        yield
        self.locals, self.not_null = before, known

    def iterated(self, items: Tree) -> Type:
        """Return the element type of `items`."""
        type_ = self.infer_non_null(items)
        if type_ == "any" or head(type_) in ("list", "record", "table"):
            return element(type_)
        return self.report(
            TypeProblem("GR130", f"`{self.text(items)}` is not a list", None, "list", format_type(type_)), items
        )

    def unpacked(self, items: Tree, inner: Type, count: int) -> Type:
        if count == 1:
            return inner
        if inner == "any" or is_union(inner):
            return "any"
        if head(inner) == "list":
            return inner[1]
        error = TypeProblem(
            "GR130",
            f"cannot unpack an item of `{self.text(items)}` into {count} variables",
            None,
            "list",
            format_type(inner),
        )
        return self.report(error, items)

    def _format(self, tree: Tree) -> Type:
        for part in tree[1:]:
            self.note_null_string(part, self.infer(part))
        return "string"

    def note_null_string(self, tree: Tree, type_: Type) -> None:
        """Note that `tree` becomes a part of a string, if it may be null."""
        if head(type_) == "optional" and not self.guarded:
            text = self.text(tree)
            message = f"`{text}` may be null, which cannot be a part of this string"
            hint = f"use `default({text}, …)`, or test it in `when`"
            self.null_strings.append((tree, Problem("GR126", message, *self.parsed.span(tree), None, None, hint)))

    def _fmt(self, tree: Tree) -> Type:
        _, inner, spec = tree
        type_ = self.infer_non_null(inner)
        if not (type_ == "any" or is_number(type_) or _accepts_string(spec)):
            self.report(
                TypeProblem("GR130", f"the format `{spec}` requires a number", None, "number", format_type(type_)),
                inner,
            )
        elif spec[-1:] in tuple("bdoxX") and type_ != "any" and not is_integer(type_):
            self.report(
                TypeProblem("GR130", f"the format `{spec}` requires an int", None, "int", format_type(type_)), inner
            )
        elif spec[-1:] == "s" and is_number(type_):
            self.report(
                TypeProblem("GR130", f"the format `{spec}` requires a string", None, "string", format_type(type_)),
                inner,
            )
        return "string"

    def _python(self, tree: Tree) -> Type:
        """Check the operands of an operation whose types `graft_dsl.lowering` has accepted."""
        _, inner, _, result = tree
        name, arguments = operation_of(inner)
        if name == "unpack":
            return self._call(inner)
        takes_null = name in ("==", "!=", "in", "not in", "bool", "count", "min", "max") or name.startswith("bit_")
        before = self.not_null
        for operand in arguments:
            (self.infer if takes_null else self.infer_non_null)(operand)
            if name in ("bit_and", "bit_or"):
                self.not_null |= facts(operand, name == "bit_and")
        self.not_null = before
        for _, value in inner[3] if inner[0] == "call" else ():
            self.infer(value)
        return stored_type(parse_python_type(result))

    # Functions

    def _call(self, tree: Tree) -> Type:
        _, name, arguments, keywords = tree
        if name == "default":
            return join(required(self.guard(self.infer, arguments[0])), self.infer(arguments[1]))
        function = FUNCTIONS[name]
        types = [self.argument(name, child, function.parameter(index)) for index, child in enumerate(arguments)]
        for key, value in keywords:
            types_of_keyword = self.argument(name, value, next(param for param in function.params if param.name == key))
            if key == "default":
                return join(function.type_of(types), types_of_keyword)
        if name == "str" and arguments:
            self.note_null_string(arguments[0], types[0])
        if name == "now_of_run":
            return self.scope_of_run(tree)
        if error := operands.check_elements(name, types):
            return self.report(error, arguments[0])
        if name == "column" and arguments[1][0] == "const" and isinstance(arguments[1][1], str):
            return self.column(tree, types[0])
        return function.type_of(types)

    def argument(self, function: str, tree: Tree, parameter: FunctionParameter) -> Type:
        if parameter.accepts == ("any",):
            return self.infer(tree)
        type_ = self.infer_non_null(tree)
        if not any(assignable(type_, accepted) for accepted in parameter.accepts):
            message = f"argument `{parameter.name}` of {function}() must be {parameter.expected}"
            return self.report(TypeProblem("GR131", message, None, parameter.expected, format_type(type_)), tree)
        return type_

    def column(self, tree: Tree, records: Type) -> Type:
        _, _, (items, name), _ = tree
        type_ = column_type(records, name[1])
        if type_ is None:
            return self.report(names.unknown_field(f"{self.text(items)}[0]", element(records), name[1]), name)
        return type_

    def scope_of_run(self, tree: Tree) -> Type:
        if reason := self.scope.reason("run"):
            self.report(TypeProblem("GR124", f"`run` cannot be used here: {reason}"), tree)
        return field_type(self.scope.types.get("run", "any"), "started_at") or "datetime"


_FORMS: dict[str, Callable[[_Checker, Tree], Type]] = {form: getattr(_Checker, f"_{form}") for form in FORMS}


def _accepts_string(spec: str) -> bool:
    """Return whether a format spec accepts strings, as `>8` does and `.2f` does not."""
    try:
        format("", spec)
    except ValueError:
        return False
    return True


def _without_fields(tree: Tree) -> Tree | None:
    """Return a scalar literal that `tree` may evaluate to, e.g. `'none'` for `x or 'none'`."""
    match tree:
        case ("const", value):
            return None if value is None or isinstance(value, dict) else tree
        case ("or", *_, last):
            return _without_fields(last)
        case ("if", _, then, otherwise):
            return _without_fields(then) or _without_fields(otherwise)
        case ("call", "default", (_, last), _):
            return _without_fields(last)
    return None


def _success_of(out: str) -> Tree:
    """Return the condition that guarantees `out`: `fetch.status == 'succeeded'`."""
    return ("compare", ("var", f"{out.removesuffix('.out')}.status"), (("==", ("const", "succeeded")),))


def facts(condition: Tree, truth: bool) -> frozenset[Tree]:
    """Return the non-null paths and succeeded nodes implied by `condition` evaluating to `truth`."""
    form = condition[0]
    if form in _PATHS:
        return frozenset({condition}) if truth else frozenset()
    if form == "python":
        name, arguments = operation_of(condition[1])
        return facts((name[4:], *arguments) if name in ("bit_and", "bit_or") else condition[1], truth)
    if form == "call" and condition[1] == "bool" and condition[2]:
        return facts(condition[2][0], truth)
    if form == "unary" and condition[1] == "not":
        return facts(condition[2], not truth)
    # Only a true `and` or a false `or` tells the value of every operand.
    if (form == "and" and truth) or (form == "or" and not truth):
        return frozenset().union(*(facts(child, truth) for child in condition[1:]))
    if form == "compare" and len(condition[2]) == 1:
        op, right = condition[2][0]
        if right == ("const", None) and op == ("!=" if truth else "=="):
            return frozenset({condition[1]})
        # The fact is always written with `==`, so that a false `!=` gives the same one.
        if right == ("const", "succeeded") and op == ("==" if truth else "!="):
            return frozenset({("compare", condition[1], (("==", right),))})
    return frozenset()


def _mentions(path: Tree, targets: tuple[str, ...]) -> bool:
    """Return whether `path` reads any of the comprehension variables `targets`."""
    return any(child[0] == "local" and child[1] in targets for child in walk(path))
