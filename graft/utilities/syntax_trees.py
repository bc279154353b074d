"""Parsing of Python source that is safe while other threads parse too. Use it instead of `ast.parse`.

Before Python 3.11.8, all threads share the depth counter of the code that builds a tree (python/cpython#106905).
Building allocates, so the garbage collector may run a finalizer, which lets another thread in. If that thread parses
anything, as formatting a traceback does, the first one raises SystemError.

A lock would not stop the threads of an application, a plain retry may lose the race every time, and disabling the
collector would change a setting of the whole process. But no collection starts during another. So the retry runs in a
finalizer, where nothing can interrupt it.
"""

from __future__ import annotations

import ast
import gc
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

_RACE: Final = "recursion depth mismatch"


def parse_module(source: str | bytes) -> ast.Module:
    """Return the syntax tree of a module. Raises the same errors as `ast.parse`."""
    tree: ast.Module = _parse(source, "<unknown>", "exec")
    return tree


def parse_expression(source: str) -> ast.Expression:
    """Return the syntax tree of an expression. Raises the same errors as `ast.parse`."""
    tree: ast.Expression = _parse(source, "<expression>", "eval")
    return tree


def _parse(source: str | bytes, filename: str, mode: str) -> Any:
    parse = partial(ast.parse, source, filename, mode)
    while True:
        try:
            return parse()
        except SystemError as error:
            if _RACE not in str(error):
                raise
        # This finds nothing if another thread is collecting, which protects the next plain attempt just as well.
        if (tree := _during_collection(parse)) is not None:
            return tree


class _Cycle:
    """An object that only the garbage collector can free."""

    def __init__(self) -> None:
        self.cycle = self


def _during_collection(parse: Callable[[], ast.AST]) -> ast.AST | None:
    """Call `parse` from a collection of the youngest generation. Return None if that has not run or has failed."""
    trees: list[ast.AST] = []

    def finalize(_: object) -> None:
        # A finalizer cannot raise. The caller's next attempt raises the same error.
        with suppress(Exception):
            trees.append(parse())

    reference = weakref.ref(_Cycle(), finalize)
    gc.collect(0)
    del reference
    return trees[0] if trees else None
