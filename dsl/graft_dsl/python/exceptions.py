"""Classes of exceptions as patterns of error types.

An error has only the name of its own class. So a class in `catch` or `retry` also stands for its subclasses, as far as
these are the same whatever else is imported: those in its own module, and those in the module of the flow.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

_ALL = (Exception, BaseException)


def error_pattern(cls: type[Any]) -> str:
    return "python" if cls in _ALL else f"python.{cls.__name__}"


def with_subclasses(errors: Sequence[Any], flow_module: str) -> list[Any]:
    """`errors`, and behind them the subclasses of the classes among them, by name."""
    below: set[type[Any]] = set()
    for cls in (each for each in errors if isinstance(each, type) and each not in _ALL):
        found = [cls]
        for each in found:
            found += type.__subclasses__(each)
        below.update(each for each in found if each.__module__ in (cls.__module__, flow_module) and each not in errors)
    return [*errors, *sorted(set(map(error_pattern, below)))]
