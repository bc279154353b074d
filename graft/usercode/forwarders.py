"""Tasks that only forward a call to another function, which their arguments name.

The signature of such a task fits every run, so it does not show whether a release can take one. The task therefore
declares a check. A worker calls that before the task and its `around_step` functions, and parks the run if it raises.
`graft check --live` calls it too. An exception from the task itself remains an ordinary failure.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from graft.usercode.function_calls import DESCRIBE_ATTRIBUTE, CallDescription

ForwardingCheck = Callable[[Mapping[str, Any]], None]
"""A function that takes a run's params, and raises ArgumentProblem if this release could not forward them.

It may import modules. It must accept the absence of a param, since `graft check --live` does not load large ones.
"""


_ATTRIBUTE: Final = "__graft_forwarding_check__"


def forwarder[Function: Callable[..., Any]](
    check: ForwardingCheck, describe: Callable[[Mapping[str, Any]], CallDescription] | None = None
) -> Callable[[Function], Function]:
    """Return a decorator that declares the check of a forwarding task's function.

    `describe` takes its arguments, and returns the call that `around_step` is to see instead.
    """

    def declare(function: Function) -> Function:
        setattr(function, _ATTRIBUTE, check)
        setattr(function, DESCRIBE_ATTRIBUTE, describe)
        return function

    return declare


def forwarding_check(function: Callable[..., Any]) -> ForwardingCheck | None:
    """Return the check that a function has declared, or None."""
    check: ForwardingCheck | None = getattr(function, "__dict__", {}).get(_ATTRIBUTE)
    return check
