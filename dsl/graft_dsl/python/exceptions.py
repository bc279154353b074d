"""Classes of exceptions as patterns of error types.

An error has only the name of its own class. So a class in `catch` or `retry` also stands for its subclasses, as far as
these are the same whatever else is imported: those that its own module or that of the flow has a name for.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

_ALL = (Exception, BaseException)


def error_pattern(cls: type[Any]) -> str:
    return "python" if cls in _ALL else f"python.{cls.__name__}"


def with_subclasses(errors: Sequence[Any], of_flow: Mapping[str, Any]) -> list[Any]:
    """`errors`, and behind them the subclasses of the classes among them. `of_flow`: the globals of the flow."""
    below: set[type[Any]] = set()
    for cls in (each for each in errors if isinstance(each, type) and each not in _ALL):
        beside = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        known = (each for each in (*beside.values(), *of_flow.values()) if isinstance(each, type))
        below.update(each for each in known if cls in each.__mro__ and each not in errors)
    return [*errors, *sorted(set(map(error_pattern, below)))]
