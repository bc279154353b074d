"""The rules by which a real worker skips or rejects an attempt, applied to mocks."""

from __future__ import annotations

from typing import Any

from graft.plan import ErrorRecord
from graft.plan.state import validate_update
from graft.plan.tags import for_validation
from graft.plan.types import problems
from graft.worker.assignment import Assignment, Outcome


def skipped(assignment: Assignment, error: str) -> Outcome | None:
    """Return the outcome if the step skips itself with this error. An error in a check is never its verdict."""
    codes = getattr(assignment.node.action, "skip_on", ())
    if assignment.is_check or error not in ("python.Skip", *(f"exit.{code}" for code in codes)):
        return None
    return Outcome("skipped", error=ErrorRecord(error, "simulated"))


def false_check(assignment: Assignment, *, took_effect: bool) -> Outcome:
    """Return the outcome of a check whose step had no effect, or had one with the result `false`."""
    if took_effect and assignment.node.kind != "python":
        return _rejected("the result `false` is ambiguous")
    if codes := getattr(assignment.node.action, "skip_on", ()):
        return Outcome("skipped", error=ErrorRecord(f"exit.{codes[0]}", "the step had no effect"))
    if assignment.node.kind == "http":
        return Outcome("failed", error=ErrorRecord("http.404", "the step had no effect"))
    return Outcome("succeeded", b"false")


def rejected_result(assignment: Assignment, value: Any) -> Outcome | None:
    """Return the outcome if a result does not match the step's `returns`."""
    if assignment.is_check or assignment.node.returns is None:
        return None
    mismatches = problems(assignment.node.returns, for_validation(value))
    return _rejected(f"the result does not match `returns`: {mismatches[0]}") if mismatches else None


def rejected_update(assignment: Assignment, update: Any) -> Outcome | None:
    """Return the outcome if a state update does not match `[state]`."""
    mismatches = validate_update(assignment.state, update) if update else ()
    return _rejected(mismatches[0]) if mismatches else None


def _rejected(title: str) -> Outcome:
    return Outcome("failed", error=ErrorRecord("output_schema", title))
