"""Backward-compatible aliases for renamed arguments."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def renamed_argument(old: str, new: str) -> Callable[[F], F]:
    """Make a function, or a class's constructor, accept the keyword `old` as an alias of `new`."""

    def decorate(target: Any) -> Any:
        if isinstance(target, type):
            cast(Any, target).__init__ = decorate(vars(target)["__init__"])
            return target

        @functools.wraps(target)
        def call(*args: Any, **kwargs: Any) -> Any:
            if old in kwargs:  # takes precedence, because `attrs.evolve` always passes the new name too
                kwargs[new] = kwargs.pop(old)
            return target(*args, **kwargs)

        return call

    return decorate
