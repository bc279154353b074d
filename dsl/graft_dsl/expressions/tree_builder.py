"""Conversion of Python ASTs to expression trees, rejecting unsupported syntax."""

from __future__ import annotations

import ast
import math
import re
import warnings
from collections.abc import Iterable, Mapping
from string import ascii_lowercase
from typing import Any

from graft.expressions.dates import is_date_format
from graft.expressions.functions import FUNCTIONS
from graft.expressions.text import spec_problem
from graft.expressions.trees import CONSTANTS, NODE_FIELDS, WORDS, is_text, node_text
from graft.plan.quantities import MAX_INT_BITS
from graft.plan.sim_settings import KEY, StepMeasure, measure_variable
from graft_dsl.expressions import syntax_errors
from graft_dsl.expressions.parsed import Parsed, Problem, Span, Tree, sort_problems
from graft_dsl.expressions.scanner import (
    Field,
    FString,
    ScanError,
    is_simple,
    literal_source,
    scan,
    split_fstring,
    string_spans,
)
from graft_dsl.grammar.names import RESERVED_NODE_NAMES
from graft_dsl.suggest import closest

MAX_DEPTH = 80
"""Per expression. Enclosing tables and templates may add further levels."""

_PATH = re.compile(r"\s*([A-Za-z][A-Za-z0-9_]*(?:\.[A-Za-z][A-Za-z0-9_]*)*)\s*")
# Python only warns about invalid escapes and `1or 2`. Treat them as errors in every version.
_RISKY = re.compile(r"\\|\d(?:[A-Za-z_]|\.(?:and|else|for|i[fns]|not|or))")
SURROGATE = re.compile("[\ud800-\udfff]")
_FIXED_NAMES = frozenset({"params", "run", "secrets"})
_LINE = re.compile(r"[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+\Z")  # str.splitlines accepts more line endings than the parser
_VARIABLE = re.compile(r"[A-Za-z][A-Za-z0-9_]*")

_BINARY = {
    ast.Add: "+",
    ast.Sub: "-",
    ast.Mult: "*",
    ast.Div: "/",
    ast.FloorDiv: "//",
    ast.Mod: "%",
    ast.Pow: "**",
}
_COMPARE = {
    ast.Eq: "==",
    ast.NotEq: "!=",
    ast.Lt: "<",
    ast.LtE: "<=",
    ast.Gt: ">",
    ast.GtE: ">=",
    ast.In: "in",
    ast.NotIn: "not in",
}
_EXAMPLES = {"STEP": "'charge'", "OTHER": "'ship'", KEY: "'params.customer'"}  # example arguments for hints
_UNARY = {ast.USub: "-", ast.UAdd: "+", ast.Not: "not"}


class TooDeep(Exception):
    """The expression is nested deeper than MAX_DEPTH."""

    code = "GR102"
    suggestion = None

    def __init__(self, start: int, end: int) -> None:
        self.message = f"the expression is nested deeper than {MAX_DEPTH} levels"
        super().__init__(self.message)
        self.start, self.end = start, end


class TreeBuilder:
    """The tree builder for one source string, which may contain several expressions.

    `measures` are the step functions available to invariants. Each call of one becomes a variable.
    """

    def __init__(self, text: str, names: frozenset[str], *, measures: Mapping[str, StepMeasure] | None = None) -> None:
        self.text = text
        self.names = names
        self.measures = measures or {}
        self.refs: set[str] = set()
        self.problems: list[Problem] = []
        self.broken: set[int] = set()
        self.parts: list[Tree] = []  # every subtree, for span lookup
        self.offsets: list[int] = []
        self.scopes: list[frozenset[str]] = []  # enclosing comprehension variables
        self.depth = 0
        self.fstring_depth = 0
        self.source = _NO_SOURCE

    # Results

    def parsed(self, tree: Tree) -> Parsed:
        parts, offsets, broken = tuple(self.parts), tuple(self.offsets), self.broken or ()
        return Parsed(self.text, tree, frozenset(self.refs), sort_problems(self.problems), parts, offsets, broken)

    def record_span(self, tree: Tree, start: int, end: int) -> Tree:
        self.parts.append(tree)
        self.offsets += (start, end)
        return tree

    def constant(self, value: Any, start: int, end: int) -> Tree:
        return self.record_span(("const", value), start, end)

    def problem(self, code: str, message: str, start: int, end: int, suggestion: str | None = None) -> Tree:
        """Report a problem, and return a null placeholder."""
        end = max(end, start + 1)
        self.problems.append(Problem(code, message, start, end, suggestion=suggestion))
        tree = self.constant(None, start, end)
        self.broken.add(id(tree))
        return tree

    def reject(self, code: str, rejection: syntax_errors.Rejection, start: int, end: int) -> Tree:
        message, suggestion = rejection
        return self.problem(code, message, start, end, suggestion)

    def source_text(self, node: ast.expr) -> str:
        return self.text[slice(*self.source.span(node))]

    def report_error(self, error: ScanError | TooDeep) -> Tree:
        return self.problem(error.code, error.message, error.start, error.end, error.suggestion)

    def format(self, parts: Iterable[Tree], start: int, end: int) -> Tree:
        """Build a `format` tree, merging adjacent strings, or a constant if there are no expressions.

        Empty strings are dropped, since they would not survive rendering as an f-string.
        """
        merged: list[Tree] = []
        for part in parts:
            if part == ("const", ""):
                continue
            if is_text(part) and id(part) not in self.broken and merged and is_text(merged[-1]):
                part = self.constant(merged.pop()[1] + part[1], start, end)
            merged.append(part)
        if all(is_text(part) for part in merged):
            return self.constant(merged[0][1] if merged else "", start, end)
        return self.record_span(("format", *merged), start, end)

    # One expression

    def expression(self, start: int, end: int, limit: int) -> Tree:
        """Parse the expression between these offsets. Raises ScanError or TooDeep."""
        if end - start > limit:
            raise ScanError("GR102", f"the expression has more than {limit:,} characters", start, end)
        if path := _PATH.fullmatch(self.text, start, end):
            if not WORDS.intersection(path[1].split(".")):
                return self.path(path[1], path.start(1))
        elif not self.text[start:end].strip():
            raise ScanError("GR110", "expected an expression", start, end)
        outer, depth = self.source, self.depth
        try:
            self.source = self.read(start, end)
            return self.lower(_body(self.source))
        finally:
            self.source, self.depth = outer, depth

    def read(self, start: int, end: int) -> _Source:
        code = self.text[start:end]
        if is_simple(self.text, start, end):
            return _Source(code, start, end, [])
        _, fstrings = scan(self.text, start, end, depth=self.fstring_depth)
        for index, fstring in enumerate(fstrings):
            length = fstring.end - fstring.start
            code = code[: fstring.start - start] + _placeholder(index, length) + code[fstring.end - start :]
        return _Source(code, start, end, fstrings)

    def path(self, path: str, start: int) -> Tree:
        """Parse `name.field.field` directly. This is the fast path for most expressions."""
        first, *fields = path.split(".")
        end = start + len(first)
        owner = self.qualified_name(first, fields[0]) if fields else None
        if owner is not None:
            end += 1 + len(fields.pop(0))
        tree = (
            self.variable(owner or first, start, end)
            if owner or not self.is_local(first)
            else self.local(first, start, end)
        )
        for field in fields:
            end += 1 + len(field)
            tree = self.record_span(("attr", tree, field), start, end)
            if self.depth + len(fields) > MAX_DEPTH:
                raise TooDeep(start, end)
        return tree

    # Names

    def is_local(self, name: str) -> bool:
        return bool(self.scopes) and any(name in scope for scope in self.scopes)

    def local(self, name: str, start: int, end: int) -> Tree:
        return self.record_span(("local", name), start, end)

    def variable(self, name: str, start: int, end: int) -> Tree:
        self.refs.add(name)
        return self.record_span(("var", name), start, end)

    def qualified_name(self, name: str, field: str) -> str | None:
        """Return `name.field` if it is a single variable: a secret or a node field."""
        if self.is_local(name) or name in self.names:
            return None
        if name == "secrets" or (field in NODE_FIELDS and name not in RESERVED_NODE_NAMES):
            return f"{name}.{field}"
        return None

    # Forms

    def lower(self, node: ast.AST) -> Tree:
        self.depth += 1
        start, end = self.source.span(node)
        if self.depth > MAX_DEPTH:
            raise TooDeep(start, end)
        method = _FORMS.get(type(node))
        if method is None:
            foreign = syntax_errors.braces(self.text, start, end) if isinstance(node, ast.Set) else None
            tree = (
                self.reject("GR110", foreign, start, end)
                if foreign is not None
                else self.reject("GR103", syntax_errors.form(node), start, end)
            )
        else:
            tree = method(self, node, start, end)
        self.depth -= 1
        return tree

    def literal(self, node: ast.Constant, start: int, end: int) -> Tree:
        value = node.value
        if problem := _literal_problem(value):
            return self.problem("GR108", problem, start, end)
        return self.constant(value, start, end)

    def name(self, node: ast.Name, start: int, end: int) -> Tree:
        name = node.id
        if name in CONSTANTS:
            return self.constant(CONSTANTS[name], start, end)
        if name.startswith("_"):
            if (index := self.source.placeholder(name, start)) is not None:
                return self.fstring(self.source.fstrings[index])
            return self.problem("GR107", f"`{name}`: names cannot start with `_`", start, end)
        if not name.isascii() or self.text[start:end] != name:
            return self.problem("GR101", "names can contain only ASCII letters, digits and `_`", start, end)
        if self.is_local(name):
            return self.local(name, start, end)
        return self.variable(name, start, end)

    def attribute(self, node: ast.Attribute, start: int, end: int) -> Tree:
        field = node.attr
        if field.startswith("_"):
            self.lower(node.value)
            return self.problem("GR107", f"fields that start with `_` must be accessed as `x['{field}']`", start, end)
        if not field.isascii() or not self.text.endswith(field, 0, end):
            return self.problem("GR101", "names can contain only ASCII letters, digits and `_`", start, end)
        inner = node.value
        if isinstance(inner, ast.Name):
            # `_` marks an f-string placeholder or an invalid name
            is_name = inner.id not in CONSTANTS and inner.id[0] != "_"
            if is_name and (owner := self.qualified_name(inner.id, field)):
                return self.variable(owner, start, end)
        elif (named := self.named_node(inner)) is not None:
            return self.field_of_node(named, field, start, end)
        return self.record_span(("attr", self.lower(inner), field), start, end)

    def named_node(self, node: ast.expr) -> ast.expr | None:
        """Return the subscript if `node` is `nodes[…]`."""
        if not (isinstance(node, ast.Subscript) and isinstance(node.value, ast.Name) and node.value.id == "nodes"):
            return None
        return None if self.is_local("nodes") or "nodes" in self.names else node.slice

    def field_of_node(self, name: ast.expr, field: str, start: int, end: int) -> Tree:
        """Build a reference such as `nodes['build-wheel'].out`."""
        if not (isinstance(name, ast.Constant) and isinstance(name.value, str)):
            where = self.source.span(name)
            return self.problem(
                "GR101", "the name in `nodes[…]` must be a string literal", *where, "nodes['build-wheel'].out"
            )
        if name.value in RESERVED_NODE_NAMES:
            return self.problem("GR120", f"`{name.value}` is a reserved name, not a node", start, end)
        if field not in NODE_FIELDS:
            text = node_text(name.value)
            return self.problem("GR122", f"`{text}` is a node, not a value", start, end, f"{text}.out.{field}")
        return self.variable(f"{name.value}.{field}", start, end)

    def subscript(self, node: ast.Subscript, start: int, end: int) -> Tree:
        if (named := self.named_node(node)) is not None:
            text = self.text[start:end]
            description = "is a node, not a value" if isinstance(named, ast.Constant) else "does not name a node"
            return self.problem("GR122", f"`{text}` {description}", start, end, f"{text}.out")
        value = self.lower(node.value)
        if isinstance(node.slice, ast.Tuple):
            return self.problem("GR103", "multiple indexes are not supported", start, end, "write x[a][b]")
        if not isinstance(node.slice, ast.Slice):
            return self.record_span(("index", value, self.lower(node.slice)), start, end)
        if node.slice.step is not None:
            return self.problem("GR103", "slice steps are not supported", start, end, "x[start:stop]")
        bounds = [None if child is None else self.lower(child) for child in (node.slice.lower, node.slice.upper)]
        return self.record_span(("slice", value, *bounds), start, end)

    def unary(self, node: ast.UnaryOp, start: int, end: int) -> Tree:
        operand = self.lower(node.operand)
        op = _UNARY.get(type(node.op))
        if op is None:
            return self.problem("GR109", "unsupported operator `~`", start, end, "use `not`")
        if op == "-" and operand[0] == "const" and type(operand[1]) in (int, float):
            return self.constant(-operand[1], start, end)
        return self.record_span(("unary", op, operand), start, end)

    def binary(self, node: ast.BinOp, start: int, end: int) -> Tree:
        op = _BINARY.get(type(node.op))
        if op is None and (rejection := syntax_errors.piped(node, self.source_text)) is not None:
            return self.reject("GR109", rejection, start, end)
        left, right = self.lower(node.left), self.lower(node.right)
        if op is None:
            return self.reject("GR109", syntax_errors.operator(node.op), start, end)
        return self.record_span(("binary", op, left, right), start, end)

    def logic(self, node: ast.BoolOp, start: int, end: int) -> Tree:
        form = "and" if isinstance(node.op, ast.And) else "or"
        return self.record_span((form, *map(self.lower, node.values)), start, end)

    def compare(self, node: ast.Compare, start: int, end: int) -> Tree:
        first = self.lower(node.left)
        rest = []
        for op, operand in zip(node.ops, node.comparators, strict=True):
            if type(op) not in _COMPARE:
                word, replacement = ("is", "==") if isinstance(op, ast.Is) else ("is not", "!=")
                return self.problem("GR109", f"unsupported operator `{word}`", start, end, f"write `{replacement}`")
            rest.append((_COMPARE[type(op)], self.lower(operand)))
        return self.record_span(("compare", first, tuple(rest)), start, end)

    def conditional(self, node: ast.IfExp, start: int, end: int) -> Tree:
        parts = [self.lower(child) for child in (node.test, node.body, node.orelse)]
        return self.record_span(("if", *parts), start, end)

    def list(self, node: ast.List | ast.Tuple, start: int, end: int) -> Tree:
        return self.record_span(("list", *map(self.lower, node.elts)), start, end)

    def dict(self, node: ast.Dict, start: int, end: int) -> Tree:
        if None in node.keys:
            return self.problem("GR103", "`**` unpacking is not supported", start, end)
        pairs = zip(node.keys, node.values, strict=True)
        children = tuple((self.lower(key), self.lower(value)) for key, value in pairs if key is not None)
        return self.record_span(("dict", *children), start, end)

    def comprehension(self, node: ast.ListComp | ast.GeneratorExp | ast.DictComp, start: int, end: int) -> Tree:
        if getattr(node, "value", ...) is None:  # `{**row for …}`, since Python 3.15
            return self.problem("GR103", "`**` unpacking is not supported", start, end)
        before = len(self.scopes)
        generators = tuple(map(self.generator, node.generators))
        elements = (node.key, node.value) if isinstance(node, ast.DictComp) else (node.elt,)
        children = tuple(map(self.lower, elements))
        del self.scopes[before:]
        form = "dictcomp" if isinstance(node, ast.DictComp) else "listcomp"
        return self.record_span((form, *children, generators), start, end)

    def generator(self, node: ast.comprehension) -> Tree:
        """Build one `for … in … if …` clause. The caller pops its scope."""
        items = self.lower(node.iter)
        targets = node.target.elts if isinstance(node.target, ast.Tuple) else [node.target]
        names = [self.target(child) for child in targets]
        start, end = self.source.span(node.target)
        if len(set(names)) < len(names) or (isinstance(node.target, ast.Tuple) and len(names) < 2):
            self.problem("GR112", "unpacking requires two or more distinct names: `for a, b in …`", start, end)
        if node.is_async:
            self.problem("GR103", "`async` is not supported", start, end)
        self.scopes.append(frozenset(names))
        return (tuple(names), items, tuple(map(self.lower, node.ifs)))

    def target(self, node: ast.expr) -> str:
        start, end = self.source.span(node)
        name = node.id if isinstance(node, ast.Name) else ""
        if not name:
            self.problem("GR112", "a loop variable must be a plain name", start, end)
        elif name in FUNCTIONS or name in CONSTANTS or name in _FIXED_NAMES or not _VARIABLE.fullmatch(name):
            self.problem("GR112", f"`{name}` cannot be a loop variable", start, end)
        return name

    def call(self, node: ast.Call, start: int, end: int) -> Tree:
        if not isinstance(node.func, ast.Name):
            self.arguments(node)
            if not isinstance(node.func, ast.Attribute):
                return self.problem("GR105", "only named functions can be called", start, end)
            texts = [self.source_text(child) for child in (node.func.value, *node.args)]
            return self.reject("GR104", syntax_errors.method(node.func.attr, texts), start, end)
        name = node.func.id
        if name in self.measures and (name not in FUNCTIONS or (len(node.args) == 1 and _names_steps(node))):
            return self.measure(node, name, start, end)
        function = FUNCTIONS.get(name)
        if function is None or self.is_local(name):
            self.arguments(node)
            rejection = syntax_errors.function(name, self.is_local(name), closest)
            return self.reject("GR105", rejection, *self.source.span(node.func))
        arguments, keywords = self.arguments(node)
        if misuse := function.misuse(len(arguments), [key for key, _ in keywords]):
            return self.problem("GR106", misuse, start, end, function.signature)
        if name == "now_of_run":
            self.refs.add("run")
        return self.record_span(("call", name, arguments, keywords), start, end)

    def measure(self, node: ast.Call, name: str, start: int, end: int) -> Tree:
        """Build a call such as `count('charge')` as a variable, since its arguments are constant."""
        measure = self.measures[name]
        if not _names_steps(node) or not measure.steps <= len(node.args) <= len(measure.takes):
            example = ", ".join(_EXAMPLES[arg] for arg in measure.takes)
            description = "the name of a step" if measure.steps == 1 else f"the names of {measure.steps} steps"
            description += ", and an expression in a string" if len(measure.takes) > measure.steps else ""
            return self.problem("GR106", f"{name}() takes {description}", start, end, f"{name}({example})")
        return self.variable(measure_variable(name, *(arg.value for arg in node.args)), start, end)  # type: ignore[attr-defined]

    def arguments(self, node: ast.Call) -> tuple[tuple[Tree, ...], tuple[tuple[str, Tree], ...]]:
        keywords = []
        for keyword in node.keywords:
            start, end = self.source.span(keyword)
            value = self.lower(keyword.value)
            if keyword.arg is None:
                self.problem("GR103", "`**` unpacking is not supported", start, end)
            keywords.append((keyword.arg or "", value))
        return tuple(map(self.lower, node.args)), tuple(keywords)

    def fstring(self, fstring: FString) -> Tree:
        self.fstring_depth += 1
        parts = []
        for segment in split_fstring(self.text, fstring, self.fstring_depth - 1):
            if isinstance(segment, Field):
                parts.append(self.field(segment))
            else:
                parts.append(self.fstring_text(fstring, segment))
        self.fstring_depth -= 1
        return self.format(parts, fstring.start, fstring.end)

    def fstring_text(self, fstring: FString, segment: str) -> Tree:
        source = literal_source(self.text, fstring, segment)
        try:
            node = _parse_strictly(source).body
        except (SyntaxError, ValueError) as error:
            message, suggestion, _ = syntax_errors.syntax("", str(error))
            return self.problem("GR101", message, fstring.start, fstring.end, suggestion)
        assert isinstance(node, ast.Constant), "a string without fields"
        return self.literal(node, fstring.start, fstring.end)

    def field(self, field: Field) -> Tree:
        if self.text[field.start : field.end].rstrip().endswith("="):
            return self.problem("GR111", "`{x=}` is not supported", field.start, field.end)
        tree = self.expression(field.start, field.end, len(self.text))
        if not field.spec:
            return tree
        if is_date_format(field.spec):
            spec = self.record_span(("const", field.spec), field.end, field.end + 1 + len(field.spec))
            return self.record_span(("call", "strftime", (tree, spec), ()), field.start, field.end)
        if problem := spec_problem(field.spec):
            return self.problem("GR111", f"`{field.spec[:40]}`: {problem}", field.end, field.end + 1 + len(field.spec))
        return self.record_span(("fmt", tree, field.spec), field.start, field.end)


def _names_steps(node: ast.Call) -> bool:
    """Return whether all arguments are positional string literals."""
    return not node.keywords and all(
        isinstance(child, ast.Constant) and isinstance(child.value, str) for child in node.args
    )


def _literal_problem(value: Any) -> str | None:
    if isinstance(value, int):
        return None if value.bit_length() <= MAX_INT_BITS else f"this integer has more than {MAX_INT_BITS} bits"
    if isinstance(value, str):
        return "a string cannot contain surrogates" if SURROGATE.search(value) else None
    if isinstance(value, float):
        return None if math.isfinite(value) else "this number is too large for a float"
    if value is None:
        return None
    kinds: dict[type, str] = {bytes: "bytes", complex: "complex numbers"}
    return f"{kinds.get(type(value), 'ellipses')} are not supported"


_FORMS: dict[type[ast.AST], Any] = {
    ast.Constant: TreeBuilder.literal,
    ast.Name: TreeBuilder.name,
    ast.Attribute: TreeBuilder.attribute,
    ast.Subscript: TreeBuilder.subscript,
    ast.UnaryOp: TreeBuilder.unary,
    ast.BinOp: TreeBuilder.binary,
    ast.BoolOp: TreeBuilder.logic,
    ast.Compare: TreeBuilder.compare,
    ast.IfExp: TreeBuilder.conditional,
    ast.List: TreeBuilder.list,
    ast.Tuple: TreeBuilder.list,
    ast.Dict: TreeBuilder.dict,
    ast.ListComp: TreeBuilder.comprehension,
    ast.GeneratorExp: TreeBuilder.comprehension,
    ast.DictComp: TreeBuilder.comprehension,
    ast.Call: TreeBuilder.call,
}


class _Source:
    """The input to Python's parser: a parenthesized expression with its f-strings replaced by placeholders.

    Each placeholder has the length of its f-string, so offsets are preserved.
    """

    def __init__(self, code: str, start: int, end: int, fstrings: list[FString]) -> None:
        self.code = code
        self.start = start
        self.end = end
        self.fstrings = fstrings
        self.lines: list[tuple[int, str]] = []  # (offset, line)
        if "\n" in code or "\r" in code or not code.isascii():
            at = start - 1
            for line in _LINE.findall(f"({code})"):
                self.lines.append((at, line))
                at += len(line)

    def span(self, node: Any) -> Span:
        if not self.lines:
            return self.start - 1 + node.col_offset, self.start - 1 + node.end_col_offset
        return self.offset(node.lineno, node.col_offset), self.offset(node.end_lineno, node.end_col_offset)

    def offset(self, line: int, column: int) -> int:
        """Convert a 1-based line and a UTF-8 byte column to a character offset."""
        if not self.lines:
            return self.start - 1 + column
        at, content = self.lines[min(line, len(self.lines)) - 1]
        return at + (
            column if content.isascii() else len(content.encode("utf-8", "replace")[:column].decode("utf-8", "ignore"))
        )

    def placeholder(self, name: str, start: int) -> int | None:
        """Return the index of the f-string at `start`, if `name` is its placeholder."""
        for index, fstring in enumerate(self.fstrings):
            if fstring.start == start and name == _placeholder(index, fstring.end - fstring.start):
                return index
        return None


_NO_SOURCE = _Source("", 0, 0, [])


def _placeholder(index: int, length: int) -> str:
    """Return a placeholder identifier of the given length.

    Two letters cover MAX_FSTRINGS and fit the shortest f-string. Digits are avoided, since Python might warn.
    """
    letters = ascii_lowercase[index] if index < 26 else ascii_lowercase[index // 26 - 1] + ascii_lowercase[index % 26]
    return f"_{letters}".ljust(length, "_")


def _body(source: _Source) -> ast.expr:
    """Parse `source`, or raise ScanError."""
    try:
        body = _parse_strictly(f"({source.code})").body
    except SyntaxError as error:
        start = source.offset(error.lineno or 1, 0) + max(0, (error.offset or 1) - 1)
        stop = start + 1
        if error.end_offset and error.end_lineno == error.lineno:
            stop = start + max(1, error.end_offset - (error.offset or 1))
        start = min(max(start, source.start), max(source.start, source.end - 1))
        message, suggestion, span = syntax_errors.syntax(source.code, error.msg)
        if suggestion == syntax_errors.ESCAPE[1]:
            span = _find_invalid_string(source.code)
        if span is not None:
            start, stop = source.start + span[0], source.start + span[1]
        raise ScanError("GR101", message, start, min(max(stop, start + 1), source.end), suggestion) from None
    except RecursionError, MemoryError:
        raise TooDeep(source.start, source.end) from None
    except ValueError as error:
        raise ScanError("GR101", f"invalid syntax: {error}", source.start, source.end) from None
    if isinstance(body, (ast.Tuple, ast.GeneratorExp)) and body.col_offset == 0 and body.lineno == 1:
        description = "a list of values" if isinstance(body, ast.Tuple) else "a comprehension"
        raise ScanError("GR101", f"put {description} in brackets", source.start, source.end, "write [ … ]")
    return body


def _find_invalid_string(code: str) -> tuple[int, int] | None:
    """Return the span of the first invalid string literal. Python's own position varies by version."""
    for start, end in string_spans(code):
        try:
            _parse_strictly(code[start:end])
        except SyntaxError:
            return start, end
    return None


def _parse_strictly(source: str) -> ast.Expression:
    """Parse an expression, turning warnings into SyntaxError."""
    if not _RISKY.search(source):
        return ast.parse(source, "<expression>", "eval")
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        return ast.parse(source, "<expression>", "eval")
