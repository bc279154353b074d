"""The record by which `enqueue_many` gets the arguments and the options of each call.

Tuples and dicts were rejected for this. Each could be one argument or several, and no type checker could compare them
with the function's signature.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any


@dataclass(frozen=True, eq=False)
class PreparedCall[R_co]:
    """A call for `enqueue_many`, as returned by `prepare`. It holds copies of its arguments.

    Attributes:
        target: The task or flow.
        args: The positional arguments.
        kwargs: The keyword arguments.
        options: The options of `using`.
    """

    target: Any
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    options: Mapping[str, Any]
    # The id that an incomplete batch has drawn for this call. A repetition uses it again, and so finds its own run.
    _drawn_id: str = field(default="", repr=False)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the target by name, like a function, since `enqueue_many` needs that very object."""
        function = self.target.function
        others = (self.args, self.kwargs, dict(self.options), self._drawn_id)
        if getattr(sys.modules.get(function.__module__), function.__name__, None) is not self.target:
            return PreparedCall, (self.target, *others)
        return _restore, (function.__module__, function.__name__, *others)


def _restore(module: str, name: str, *others: Any) -> PreparedCall[Any]:
    return PreparedCall(getattr(import_module(module), name), *others)
