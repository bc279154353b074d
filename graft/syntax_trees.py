"""Parsing of Python source, safely among other threads.

Before Python 3.11.8, all threads share the recursion counter of the code that builds a syntax tree. If a garbage
collection lets another thread parse in the meantime, the first raises SystemError (python/cpython#106905). A lock would
not help, because in an app the other thread may be the user's.
"""

from __future__ import annotations

import ast
from contextlib import suppress
from typing import Final

RETRIES: Final = 20


def parse_module(source: str | bytes) -> ast.Module:
    tree = _parse(source, "<unknown>", "exec")
    assert isinstance(tree, ast.Module)
    return tree


def parse_expression(source: str) -> ast.Expression:
    tree = _parse(source, "<expression>", "eval")
    assert isinstance(tree, ast.Expression)
    return tree


def _parse(source: str | bytes, filename: str, mode: str) -> ast.AST:
    for _ in range(RETRIES):
        with suppress(SystemError):
            return ast.parse(source, filename, mode)
    return ast.parse(source, filename, mode)
