"""The context variables and the decimal context that a flow's modules set while they are imported.

In a plain program, these apply to all the code that follows. Here, one step imports the modules, and each step has a
context of its own. So rounding would depend on which step ran first.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import Any, Final

MAX_DIRECTORIES: Final = 1000

_variables: Final[dict[Path, dict[ContextVar[Any], Any]]] = {}  # by the flow's directory
_decimal_contexts: Final[dict[Path, Any]] = {}


def enter(base: Path) -> None:
    """Apply what the modules of a directory have set to the current context."""
    for variable, value in _variables.get(base, {}).items():
        variable.set(value)
    if (decimal := sys.modules.get("decimal")) is not None:
        decimal.setcontext((_decimal_contexts.get(base) or decimal.getcontext()).copy())


@contextmanager
def importing(base: Path) -> Iterator[None]:
    """Enter a directory's context, and add to it if the block imports a module."""
    enter(base)
    before, modules = copy_context(), len(sys.modules)
    yield
    if base in _variables and len(sys.modules) == modules and copy_context() == before:
        return
    if base not in _variables and len(_variables) >= MAX_DIRECTORIES:
        del _variables[oldest := next(iter(_variables))]
        _decimal_contexts.pop(oldest, None)
    changed = {name: value for name, value in copy_context().items() if before.get(name, before) is not value}
    _variables[base] = _variables.get(base, {}) | changed
    if (decimal := sys.modules.get("decimal")) is not None:
        _decimal_contexts[base] = decimal.getcontext().copy()
