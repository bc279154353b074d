"""Replacement of functions of `os` while other threads may be removing directories.

`shutil.rmtree` keeps `os.lstat` and `os.close` on a stack, and later compares them with the current ones by identity.
A replacement in between would end the removal with an AssertionError.
"""

import os
import shutil
from collections.abc import Callable
from functools import cache
from typing import Any


def replace_os_function(name: str, function: Callable[..., Any]) -> None:
    """Set a function of `os`. The new one must have the same `__name__`."""
    _look_up_by_name()
    setattr(os, name, function)


@cache
def _look_up_by_name() -> None:
    module: Any = shutil
    original = module._rmtree_safe_fd_step

    def step(stack: list[tuple[Any, ...]], on_error: object) -> None:
        function, *rest = stack[-1]
        stack[-1] = (getattr(os, getattr(function, "__name__", ""), function), *rest)
        original(stack, on_error)

    module._rmtree_safe_fd_step = step
