"""Detection of the defaults of params that read the clock or randomness.

Python evaluates a default once, at import. That is right for a script, but a deployed plan would give that value to
every run. Evaluating it twice cannot tell, since `date.today()` repeats itself, so this reads the source.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Iterator
from datetime import date
from typing import Any, Final

from graft_dsl.python.lint import is_nondeterministic, resolve_name
from graft_dsl.python.sources import definition_of, top_level_values

_MAX_DEPTH: Final = 4  # of the globals and helpers that are followed
_READERS: Final = frozenset({"datetime", "os", "random", "secrets", "time", "uuid"})


def find_computed_defaults(function: Callable[..., Any]) -> Iterator[tuple[str, str]]:
    """Yield the name of each such param, and the source of the function that it calls."""
    if (definition := definition_of(function)) is None:
        return
    arguments = definition.args
    positional = zip(reversed([*arguments.posonlyargs, *arguments.args]), reversed(arguments.defaults), strict=False)
    for argument, default in (*positional, *zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)):
        if default is not None and (called := next(_readings(default, function, _MAX_DEPTH), None)):
            yield argument.arg, called


def _readings(node: ast.AST, function: Callable[..., Any], depth: int) -> Iterator[str]:
    """Yield the calls that make an expression vary. `function` supplies its module."""
    if depth == 0 or isinstance(node, ast.Lambda):
        return
    if isinstance(node, ast.Name) and (value := top_level_values(function).get(node.id)):
        yield from _readings(value, function, depth - 1)
    if isinstance(node, ast.Call):
        called = resolve_name(node.func, function.__globals__)
        if _varies(called, node):
            yield ast.unparse(node.func)
        elif inspect.isfunction(called) and (helper := definition_of(called)):
            returns = (part for part in ast.walk(helper) if isinstance(part, ast.Return))
            if any(any(_readings(part, called, depth - 1)) for part in returns):
                yield ast.unparse(node.func)
    for child in ast.iter_child_nodes(node):
        yield from _readings(child, function, depth)


def _varies(called: Any, call: ast.Call) -> bool:
    owner = getattr(called, "__self__", None)
    name = getattr(called, "__name__", "")
    if isinstance(owner, type) and issubclass(owner, date):  # such as `pandas.Timestamp`
        return name in ("now", "today", "utcnow")
    if name in ("gmtime", "localtime") and call.args:
        return False
    return is_nondeterministic(called, _READERS)
