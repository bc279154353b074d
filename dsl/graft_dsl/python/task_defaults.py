"""The default arguments of a task that have to be passed to its `check`."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from graft.utilities.type_hints import parameter_defaults


def differing_defaults(task: Callable[..., Any], check: Callable[..., Any], names: Collection[str]) -> dict[str, Any]:
    """Return a task's defaults for the parameters in `names`, except those that its check has itself."""
    own = _defaults_of(check)
    return {
        name: default
        for name, default in _defaults_of(task).items()
        if name in names and not (name in own and _is_same(own[name], default))
    }


def _defaults_of(function: Callable[..., Any]) -> dict[str, Any]:
    if isinstance(function, type):  # The parameters of a class node are the fields of its `config`.
        return {}
    return parameter_defaults(function)


def _is_same(first: Any, second: Any) -> bool:
    is_comparable = type(first) is type(second) and isinstance(first, (str, bytes, int, float))
    return first is second or (is_comparable and first == second)
