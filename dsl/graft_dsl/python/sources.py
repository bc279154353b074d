"""AST access to the source of flow functions."""

from __future__ import annotations

import ast
import linecache
from collections.abc import Callable
from functools import lru_cache
from typing import Any

Definition = ast.FunctionDef | ast.AsyncFunctionDef
Position = tuple[int, int, int, int]  # line, end line, column, end column; columns count bytes from 0


def text_of(function: Callable[..., Any]) -> str:
    """Return the source of the file that defines `function`."""
    return "".join(linecache.getlines(function.__code__.co_filename))


@lru_cache(maxsize=1)
def nodes_of(function: Callable[..., Any]) -> list[ast.AST]:
    """Return all AST nodes in a function's body, or none if its source is unavailable."""
    definition = definition_of(function)
    return [node for line in definition.body for node in ast.walk(line)] if definition else []


def definition_of(function: Callable[..., Any]) -> Definition | None:
    """Return the `def` statement of a function, or None if its file cannot be read."""
    code = function.__code__
    for node in _statements(text_of(function)):
        if (
            isinstance(node, Definition)
            and node.name == function.__name__
            and min([node.lineno, *(decorator.lineno for decorator in node.decorator_list)]) == code.co_firstlineno
        ):
            return node
    return None


def top_level_values(function: Callable[..., Any]) -> dict[str, ast.expr]:
    """Return the expression that the module of a function last assigns to each global before defining it."""
    values = {}
    for node in _statements(text_of(function)):
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                if node.col_offset == 0 and node.lineno < function.__code__.co_firstlineno:
                    values[name] = value
    return values


def statements_at(file: str, line: int) -> list[ast.stmt]:
    """Return the statements that contain a line, the outermost first; none if the file cannot be parsed."""
    statements = _statements("".join(linecache.getlines(file)))
    return [node for node in statements if node.lineno <= line <= (node.end_lineno or 0)]


@lru_cache(maxsize=8)
def _statements(text: str) -> list[ast.stmt]:
    try:
        return [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.stmt)]
    except SyntaxError, ValueError, RecursionError:  # the file has changed since it was imported
        return []


def span_of(node: ast.expr | ast.stmt | ast.arg) -> Position:
    return node.lineno, node.end_lineno or node.lineno, node.col_offset, node.end_col_offset or 0
