"""The refusal of a method as a task. A worker imports a task by name, so it would have no instance to call it on."""

from __future__ import annotations

import inspect
from typing import Any


def needs_instance(task: Any) -> bool:
    """Return whether `@task` decorates a method in the body of its class."""
    return next(iter(getattr(task, "_params", ())), "") == "self" and "." in task.__qualname__


def is_bound_method(task: Any) -> bool:
    """Return whether a task or a function is a method of an instance. A class method can be imported."""
    function = getattr(task, "__graft_function__", task)
    return inspect.ismethod(function) and not isinstance(function.__self__, type)


def method_refusal(task: Any) -> tuple[str, str]:
    """Return the problem and the hint for a task that is a method."""
    name = task.__name__
    hint = (
        f"workers import tasks by name, so call it from a module-level function: `@task def {name}(…): return "
        f"instance.{name}(…)`; the instance can be a global of that module, or an argument"
    )
    return f"the task `{name}` is a method", hint
