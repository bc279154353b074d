"""Replacement of functions of `os` while other threads may be removing directories.

`shutil.rmtree` keeps `os.lstat` and `os.close` on a stack, and later compares them with the current ones by identity.
A replacement in between would end the removal with an AssertionError.
"""

import os
import shutil
from collections.abc import Callable
from functools import cache, partial
from types import ModuleType
from typing import Any


def replace_os_function(name: str, function: Callable[..., Any]) -> None:
    pin_for_shutil()
    setattr(os, name, function)


@cache
def pin_for_shutil() -> None:
    """Give `shutil` a view of `os` in which those two functions never change."""
    view = ModuleType("os")
    vars(view).update(close=os.close, lstat=os.lstat, __getattr__=partial(getattr, os))
    vars(shutil)["os"] = view
