"""Calls in a flow function whose answer is another one each time: of the clock, of dice, of the network.

The function runs once, when the flow is compiled, so all runs would have the answer of that moment. What is found is
only a hint: calls in functions that the flow function calls are not looked at.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, Final

from graft_dsl.python.sources import Position, nodes_of, span_of

ALL: Final = frozenset({"*"})
CHANGING: Final[dict[str, frozenset[str]]] = {
    "datetime": frozenset({"now", "today", "utcnow"}),
    "os": frozenset({"urandom", "getrandom"}),
    "time": frozenset({"gmtime", "localtime", "monotonic", "perf_counter", "sleep", "time", "time_ns"}),
    "uuid": frozenset({"uuid1", "uuid4"}),
    **dict.fromkeys(("random", "secrets"), ALL),
    **dict.fromkeys(("aiohttp", "http", "httpx", "requests", "socket", "urllib"), ALL),
}
"""By their module, the functions with such an answer."""

_NAMES: Final = frozenset(CHANGING).union(*CHANGING.values())


def early_calls(function: Callable[..., Any]) -> Iterator[tuple[str, Position]]:
    """What is called, as the author has written it, and its place."""
    code = function.__code__
    if _NAMES.isdisjoint(code.co_names) and not any(
        _is_changing(function.__globals__.get(each)) for each in code.co_names
    ):
        return
    for node in nodes_of(function):
        if isinstance(node, ast.Call) and _is_changing(_named(node.func, function.__globals__)):
            yield ast.unparse(node.func), span_of(node)


def _named(node: ast.expr, names: dict[str, Any]) -> Any:
    """The object that `datetime.now` names; attributes are asked only of modules and classes."""
    if isinstance(node, ast.Name):
        return names.get(node.id)
    if isinstance(node, ast.Attribute) and isinstance(of := _named(node.value, names), (ModuleType, type)):
        return getattr(of, node.attr, None)
    return None


def _is_changing(found: Any) -> bool:
    if isinstance(found, (ModuleType, type)) or not callable(found):
        return False
    owner = getattr(found, "__module__", None) or getattr(getattr(found, "__self__", None), "__module__", None)
    known = CHANGING.get(str(owner).partition(".")[0], frozenset())
    return known is ALL or getattr(found, "__name__", "") in known
