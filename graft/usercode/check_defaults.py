"""The default arguments of a task, for the `check` that asks whether its call in an async flow took effect.

A call records only the arguments that it passes. Its defaults are looked up when the check is called, instead of being
stored, because one may be a client or an API key. The check's node says which to look up in its labels, which a flow
cannot set on a check, and which the workers of earlier releases ignore.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import evolve

from graft.plan import Node
from graft.usercode.functions import ArgumentProblem, PythonFunction
from graft.usercode.importer import TargetProblem
from graft.utilities.type_hints import signature

_LABEL_PREFIX: Final = "graft.default."  # The parameter's name follows, and the label's value is the task's target.


def with_task_defaults(check: Node, target: str, names: Sequence[str]) -> Node:
    """Return a check that gets the defaults of these parameters from the task `target`."""
    return evolve(check, labels=tuple((_LABEL_PREFIX + name, target) for name in sorted(names)))


def task_defaults(check: Node, resolve: Callable[[str], PythonFunction]) -> dict[str, Any]:
    """Return the arguments that `with_task_defaults` has promised a check. Raises ArgumentProblem."""
    defaults = {}
    for label, target in check.labels:
        if not label.startswith(_LABEL_PREFIX):
            continue
        name = label.removeprefix(_LABEL_PREFIX)
        problem = f"the check needs the default of `{name}` in {target}"
        try:
            param = signature(resolve(target).function).parameters.get(name)
        except TargetProblem as error:
            raise ArgumentProblem(problem, error.message) from None
        if param is None or param.default is param.empty:
            raise ArgumentProblem(f"{problem}, which no longer has one", "restore it, or use `graft resolve`")
        defaults[name] = param.default
    return defaults
