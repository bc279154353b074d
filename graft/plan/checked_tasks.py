"""The label that tells a check's worker whose result it returns.

It is added to each assignment and is not stored, so it also reaches the checks of calls that were recorded earlier.
"""

from __future__ import annotations

from typing import Final

from attrs import evolve

from graft.plan.actions import PythonAction
from graft.plan.records import Node

_LABEL: Final = "graft.checks"


def with_checked_task(check: Node, step: Node) -> Node:
    """Label the check of a step, if the step calls a task whose readers get its result exactly."""
    if not isinstance(step.action, PythonAction) or step.action.role != "call":
        return check
    return evolve(check, labels=(*check.labels, (_LABEL, step.action.target)))


def checked_task(check: Node) -> str:
    """Return the target of the task that `with_checked_task` has named, or ""."""
    return dict(check.labels).get(_LABEL, "")
