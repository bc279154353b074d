"""The result of a check, which becomes that of its task, and so should have the task's return type.

The effect has happened, and a flow that ignores the result works with any. So a mismatch only gets a warning.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from graft.plan.actions import PythonAction
from graft.usercode.functions import PythonFunction
from graft.usercode.importer import TargetProblem
from graft.usercode.signatures import result_annotation
from graft.values.hints import is_json
from graft.worker.attempt import RunningAttempt
from graft.worker.failures import StepFailure, UnstorableResult
from graft.worker.python.return_types import convert_to_return_type
from graft.worker.python.typed_values import encode_exact, make_decoder


async def encode_checked_result(
    attempt: RunningAttempt, check: PythonFunction, result: Any, load_task: Callable[[], PythonFunction]
) -> Any:
    """Return a check's result as `encode_exact` does, but convert plain JSON first. Raises StepFailure."""
    action = attempt.assignment.node.action
    assert isinstance(action, PythonAction)
    if result is None or result is False or not is_json(result):
        return await encode_exact(attempt, result, pickle=action.pickle)

    def warn(text: str) -> None:
        name = getattr(check.function, "__name__", action.target)
        site = f"result of {action.target} for {attempt.assignment.node.labels}"
        attempt.warn_about_site(site, f"the result of the check `{name}` {text}")

    try:
        task = load_task()
    except (TargetProblem, StepFailure) as error:
        warn(f"is recorded as plain JSON, because its task cannot be imported: {error}")
        return result
    if result_annotation(task) in (None, type(None)):
        # The check cannot return None, which means that it is inconclusive.
        return result

    converted = convert_to_return_type(task, result, make_decoder(attempt, pickle=False))
    if converted.misspelling is not None:
        warn(f"has a key that `{converted.returns}` ignores: {converted.misspelling}")
    problem = converted.problem or converted.obstacle
    # JSON that needs no class is left as it is, with all its keys.
    if not is_json(converted.value):
        try:
            return await encode_exact(attempt, converted.value, pickle=action.pickle)
        except UnstorableResult as error:
            problem = error.title
    if problem:
        warn(f"is recorded as plain JSON, although its task returns `{converted.returns}`: {problem}")
    return result
