"""Mapping of key paths to locations in Python source.

A call site is recorded as a bytecode offset. The end of its span uniquely identifies the call in the AST, where the
argument or dict key is then looked up. The file is parsed only when there is a diagnostic.
"""

from __future__ import annotations

import ast
import linecache
import os
from collections.abc import Iterator
from functools import cached_property
from itertools import islice
from typing import Any, Final

from attrs import define, field, frozen

from graft.plan.python_types import PythonType
from graft.plan.signature import Signature
from graft_dsl.diagnostics import DiagnosticReport, Part, Severity, SourceLocation
from graft_dsl.python.recording import CallSite
from graft_dsl.python.sources import Position, span_of
from graft_dsl.toml.large_integers import report_large_integers
from graft_dsl.toml.locations import DocumentSource, Path

WHOLE: Final = "*"
"""The `argument` that selects the whole expression."""

_NOWHERE: Final = (0, 0, 0, 0)


@frozen
class WrittenLocation:
    """A picklable source location.

    `argument` is the index or name of a call argument, or None for the callee. If `function` is set, the location is
    that function's definition and `argument` names a parameter.
    """

    file: str
    position: Position
    argument: int | str | None = None
    function: str = ""


@frozen
class WrittenProblem:
    """A diagnostic found while building. Each note is a message and a key path."""

    code: str
    message: str
    at: Path
    suggestion: str | None = None
    notes: tuple[tuple[str, Path], ...] = ()
    severity: Severity = "error"


@frozen
class WrittenDocument:
    """A picklable flow document, with source locations by key path. The path `()` is always present."""

    table: dict[str, Any]
    places: dict[Path, WrittenLocation]
    problems: tuple[WrittenProblem, ...] = ()
    signatures: dict[str, Signature] = field(factory=dict)  # for commands that do not import the tasks
    result_shape: Any = None  # the containers that the flow function returns
    param_types: dict[str, PythonType] = field(factory=dict)  # the plan has only the types of their JSON forms
    app: str = ""  # the name of the app that the flow belongs to
    module: str = ""  # the module from which the flow was loaded, unless it was given as an object
    # The errors that matter only if the flow is deployed or scheduled. A run from its source is right.
    deploy_problems: tuple[WrittenProblem, ...] = ()


@define(eq=False)
class Positions:
    """A cache of instruction positions by code object."""

    _cache: dict[int, list[Any]] = field(factory=dict, init=False)

    def locate(self, site: CallSite, argument: int | str | None = None) -> WrittenLocation:
        code = site.code
        if id(code) not in self._cache:
            self._cache[id(code)] = list(code.co_positions())
        position = next(islice(self._cache[id(code)], max(0, site.offset // 2), None), (None,) * 4)
        line, end, column, end_column = position
        line = line or code.co_firstlineno
        return WrittenLocation(code.co_filename, (line, end or line, column or 0, end_column or 0), argument)


@define
class PythonSource:
    """The Python counterpart of `TomlSource`.

    `borrowed` maps included keys to their origin. `siblings` holds the documents built with this one, by file name.
    """

    document: WrittenDocument
    siblings: dict[str, WrittenDocument] = field(factory=dict, eq=False, repr=False)
    name: str = field(init=False)
    borrowed: dict[Path, tuple[DocumentSource, Path]] = field(factory=dict, init=False, eq=False, repr=False)
    _modules: dict[str, _Module] = field(factory=dict, init=False)

    def __attrs_post_init__(self) -> None:
        self.name = display_path(self.document.places[()].file)

    def read(self, report: DiagnosticReport) -> dict[str, Any]:
        """Return the document, reporting integers that TOML could not represent."""
        report_large_integers(self.document.table, report)
        return self.document.table

    def locate(self, at: Path, part: Part, span: tuple[int, int] | None) -> SourceLocation:
        """Locate a path or its nearest ancestor. `span` refers to generated text, so it is ignored."""
        places, at = self.document.places, tuple(at)
        rest: Path = ()
        while at and at not in places:
            if at in self.borrowed:
                source, path = self.borrowed[at]
                return source.locate((*path, *rest), part, span)
            at, rest = at[:-1], (at[-1], *rest)
        location = places[at]
        if location.file not in self._modules:
            self._modules[location.file] = _Module(location.file)
        return self._modules[location.file].locate(location, rest, part)


@define(slots=False)
class _Module:
    """A Python source file, which may have changed since it was imported."""

    file: str

    @cached_property
    def lines(self) -> list[str]:
        try:
            with open(self.file, encoding="utf-8", errors="replace") as file:
                return file.read().split("\n")
        except OSError, ValueError:
            return "".join(linecache.getlines(self.file)).split("\n")  # a notebook cell

    @cached_property
    def nodes(self) -> list[ast.AST]:
        try:
            return list(ast.walk(ast.parse("\n".join(self.lines))))
        except SyntaxError, ValueError, RecursionError:
            return []

    @cached_property
    def calls(self) -> dict[tuple[int, int], ast.Call]:
        """Calls by end position."""
        calls = (node for node in self.nodes if isinstance(node, ast.Call))
        return {(node.end_lineno or 0, node.end_col_offset or 0): node for node in calls}

    def locate(self, location: WrittenLocation, rest: Path, part: Part) -> SourceLocation:
        line, end_line, _, end_column = location.position
        if location.function:
            return self._to_span(self._definition(location, rest, part) or (line, line, 0, 0))
        call = self.calls.get((end_line, end_column))
        if call is None or location.argument == WHOLE:
            return self._to_span(self._normalize(location.position) or location.position)
        if location.argument is None:
            return self._to_span(_callee(call))
        return self._to_span(_argument(call, location.argument, rest, part) or _callee(call))

    def _normalize(self, position: Position) -> Position | None:
        """Normalize a position to the tested or iterated expression, or the whole f-string, across Python versions."""
        begin = position[0], position[2]
        for node in self.nodes:
            line, end, column, end_column = span_of(node) if isinstance(node, (ast.expr, ast.stmt)) else _NOWHERE
            if isinstance(node, ast.JoinedStr) and (line, column) <= begin < (end, end_column):
                return span_of(node)
            if (line, column) != begin:
                continue
            if isinstance(node, (ast.If, ast.While, ast.Assert)):
                return span_of(node.test)
            if isinstance(node, ast.For):
                return span_of(node.iter)
            if isinstance(node, (ast.ListComp, ast.SetComp, ast.DictComp)) and span_of(node) == position:
                return span_of(node.generators[0].iter)
        return None

    def _definition(self, location: WrittenLocation, rest: Path, part: Part) -> Position | None:
        """Locate a function's name, parameter or return value."""
        kinds = (ast.FunctionDef, ast.AsyncFunctionDef) if rest == ("default",) else (ast.FunctionDef,)
        for node in self.nodes:
            if not isinstance(node, kinds) or node.name != location.function:
                continue
            if min([node.lineno, *(child.lineno for child in node.decorator_list)]) != location.position[0]:
                continue
            if location.argument == "return":
                returned = [
                    child for child in ast.walk(node) if isinstance(child, ast.Return) and child.value is not None
                ]
                return _locate_in_literal(returned[-1].value, rest, part) if returned else None
            defined = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
            for arg in defined:
                if arg.arg == location.argument:
                    return _param(node.args, arg, rest)
            start = node.col_offset + len("def ")
            return node.lineno, node.lineno, start, start + len(node.name.encode())
        return None

    def _to_span(self, position: Position) -> SourceLocation:
        """Convert a position to a span, clipped to its first line."""
        line, end_line, column, end_column = position
        text = self.lines[line - 1] if 0 < line <= len(self.lines) else ""
        data = text.encode()
        if not column and not end_column:
            column = len(data) - len(data.lstrip())
            end_column = len(data.rstrip())
        start = len(data[:column].decode(errors="replace"))
        end = len(text.rstrip()) if end_line > line else len(data[:end_column].decode(errors="replace"))
        return SourceLocation(display_path(self.file), line, start + 1, max(end, start + 1) + 1, text)


def display_path(file: str) -> str:
    """Return the relative or the absolute path, whichever is shorter."""
    try:
        relative = os.path.relpath(file)
    except OSError, ValueError:
        return file
    return relative if len(relative) <= len(file) else file


def _callee(call: ast.Call) -> Position:
    """Locate the callee. For a method, use only the name, which may be on its own line."""
    line, end_line, column, end_column = span_of(call.func)
    if isinstance(call.func, ast.Attribute):
        return end_line, end_line, end_column - len(call.func.attr.encode()), end_column
    return line, end_line, column, end_column


def _param(arguments: ast.arguments, arg: ast.arg, rest: Path) -> Position:
    """Locate a parameter or its default."""
    positional = [*arguments.posonlyargs, *arguments.args]
    defaults = dict(zip(reversed(positional), reversed(arguments.defaults), strict=False))
    defaults |= {arg: child for arg, child in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True) if child}
    return span_of(defaults[arg]) if rest[:1] == ("default",) and arg in defaults else span_of(arg)


def _argument(call: ast.Call, argument: int | str, rest: Path, part: Part) -> Position | None:
    if isinstance(argument, int):
        plain = [child for child in call.args if not isinstance(child, ast.Starred)]
        return _locate_in_literal(plain[argument], rest, part) if argument < len(plain) == len(call.args) else None
    for keyword in call.keywords:
        if keyword.arg == argument:
            if not rest and part == "key":
                return _name_of(keyword)
            return _locate_in_literal(keyword.value, rest, part)
    return None


def _locate_in_literal(node: Any, rest: Path, part: Part) -> Position:
    """Follow `rest` into a literal as far as possible, and locate the value or key."""
    for number, key in enumerate(rest, 1):
        for name, position, value in _items(node):
            if name == key:
                if number == len(rest) and part == "key":
                    return position
                node = value
                break
        else:
            break
    return span_of(node)


def _items(node: Any) -> Iterator[tuple[Any, Position, Any]]:
    """Yield (key, position, value) for a dict, a list or the keywords of a call such as `Retry(…)`."""
    if isinstance(node, ast.Dict):
        pairs = zip(node.keys, node.values, strict=True)
        yield from ((key.value, span_of(key), child) for key, child in pairs if isinstance(key, ast.Constant))
    elif isinstance(node, (ast.List, ast.Tuple)):
        yield from ((index, span_of(child), child) for index, child in enumerate(node.elts))
    elif isinstance(node, ast.Call):
        yield from ((child.arg, _name_of(child), child.value) for child in node.keywords)


def _name_of(keyword: ast.keyword) -> Position:
    return keyword.lineno, keyword.lineno, keyword.col_offset, keyword.col_offset + len((keyword.arg or "").encode())
