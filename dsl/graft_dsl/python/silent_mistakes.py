"""What Python does in a flow function without asking a reference: `order is None`, `isinstance`, `try` around steps.

Only the source shows these, so functions that the flow function calls are not looked at.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

from graft_dsl.python.references import PACKAGE, Misuse
from graft_dsl.python.sources import Position, nodes_of, span_of, text_of

_WORDS: Final = ("is None", "is not None", "isinstance(", "try:")
_PLANNING: Final = (f"{PACKAGE}.steps", f"{PACKAGE}.verbs")
_NO_STEPS: Final = ("Param", "Retry", "flow", "secret", "task")
TRY: Final = "GR607"
"""Only a warning: the `try` may be for other code beside the steps."""
_TRY: Final = "`step.catch(Error, to=handler)` for `except`, `with finally_():` for `finally`"


def silent_mistakes(function: Callable[..., Any]) -> Iterator[tuple[Misuse, Position]]:
    """Each with its place."""
    text = text_of(function)
    if not any(each in text for each in _WORDS):  # parsing takes a while
        return
    nodes = nodes_of(function)
    later = _later_names(function, nodes)
    for node in nodes:
        match node:
            case ast.Compare(left, [ast.Is() | ast.IsNot() as op], [ast.Constant(None)]):
                if _is_later(left, later, function):
                    yield _none_check(ast.unparse(left), "==" if isinstance(op, ast.Is) else "!="), span_of(node)
            case ast.Call(ast.Name("isinstance"), [asked, _]) if _is_later(asked, later, function):
                yield Misuse(f"`isinstance` {_early(ast.unparse(asked))}", "do that in a `@task`"), span_of(node)
            case ast.Try(body) | ast.TryStar(body):
                calls = (each for line in body for each in ast.walk(line) if isinstance(each, ast.Call))
                if any(_plans(each, function) for each in calls):
                    word = (node.lineno, node.lineno, node.col_offset, node.col_offset + len("try"))
                    yield Misuse("`try` cannot see a step fail: steps only run later", _TRY, code=TRY), word


def _early(value: str) -> str:
    return f"is evaluated when the flow is compiled, before `{value}` has a value"


def _none_check(value: str, operator: str) -> Misuse:
    return Misuse(
        f"`is` {_early(value)}",
        f"`{value} {operator} None` in a `when=…`, or `fn.default({value}, …)`",
    )


def _later_names(function: Callable[..., Any], nodes: list[ast.AST]) -> set[str]:
    """The names of params, of steps, and of parts of these. A name that gets a second value is left alone."""
    given = Counter(each.id for each in nodes if isinstance(each, ast.Name) and not isinstance(each.ctx, ast.Load))
    given.update(each.arg for each in nodes if isinstance(each, ast.arg))
    code = function.__code__
    later = {each for each in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount] if not given[each]}
    for node in nodes:
        match node:
            case ast.Assign([ast.Name(name)], value) if given[name] == 1 and _is_later(value, later, function):
                later.add(name)
    return later


def _is_later(node: ast.expr, later: set[str], function: Callable[..., Any]) -> bool:
    """Whether an expression such as `order.lines[0]` gives a reference."""
    while isinstance(node, (ast.Attribute, ast.Subscript)):
        node = node.value
    return node.id in later if isinstance(node, ast.Name) else isinstance(node, ast.Call) and _plans(node, function)


def _plans(call: ast.Call, function: Callable[..., Any]) -> bool:
    """Whether a call such as `quote(order).after(paid)` gives a step: it begins with a task, or with a verb such as
    `shell`."""
    node: ast.expr = call
    while isinstance(node, (ast.Call, ast.Attribute)):
        if isinstance(node, ast.Attribute) and node.attr == "function":  # of a task: it runs now
            return False
        node = node.func if isinstance(node, ast.Call) else node.value
    if not isinstance(node, ast.Name) or node.id in (*_NO_STEPS, *function.__code__.co_varnames):
        return False
    found = function.__globals__.get(node.id)
    return any(getattr(each, "__module__", "") in _PLANNING for each in (found, type(found)))
