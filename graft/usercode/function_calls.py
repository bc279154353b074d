"""The call of a step's function, as its `Context` shows it to `around_step`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any, Final, NamedTuple

DESCRIBE_ATTRIBUTE: Final = "__graft_describe__"
"""An attribute of a function that only forwards its call to another (`graft.usercode.forwarders`).

It takes the function's keyword arguments, and returns the `CallDescription` of the other call.
"""


class CallDescription(NamedTuple):
    """The dotted name of a function, and its arguments. `read_result` converts what the step's function returns."""

    name: str = ""
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = {}
    read_result: Callable[[Any], Any] = lambda result: result


class FunctionCall:
    """One call, which is described only on demand.

    Args:
        target: The name of a function that has none of its own, such as a `functools.partial`.
        bound: The arguments for `PythonFunction.call`. They are copied, since that changes them.
        positional_only: The names among them that are passed by position.
    """

    def __init__(
        self,
        function: Callable[..., Any] | None = None,
        target: str = "",
        bound: Mapping[str, Any] | None = None,
        positional_only: tuple[str, ...] = (),
    ) -> None:
        self._function = function
        self._target = target
        self._bound = dict(bound or {})
        self._positional_only = positional_only
        self.result: Any = None

    @cached_property
    def description(self) -> CallDescription:
        function = self._function
        if (describe := getattr(function, "__dict__", {}).get(DESCRIBE_ATTRIBUTE)) is not None:
            description: CallDescription = describe(self._bound)
            return description
        kwargs = dict(self._bound)
        positional = [name for name in kwargs if name.isdigit()] if "0" in kwargs else self._positional_only
        args = tuple(kwargs.pop(name) for name in positional if name in kwargs)
        own_name = getattr(function, "__qualname__", None)
        name = self._target if own_name is None else f"{function.__module__}.{own_name}"
        return CallDescription(name, args, kwargs)
