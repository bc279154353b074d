"""The task that converts a user's result for a step to the return type of that step's function.

`graft.service.result_conversion` runs it in place of the function, because only a worker can import the classes. It is
an ordinary task, so its value is stored as the function's would have been. A worker of an earlier release lacks this
module and fails, whereas it would ignore a flag on the step's own node, and repeat the effect.
"""

from __future__ import annotations

from typing import Any

import msgspec

from graft.plan.actions import PythonAction
from graft.usercode.functions import PythonFunction
from graft.worker.attempt import RunningAttempt
from graft.worker.kinds.functions import load_function
from graft.worker.python.current_step import running_step
from graft.worker.python.return_types import convert_to_return_type
from graft.worker.python.typed_values import make_decoder


async def convert_resolution(target: str, role: Any, result: str) -> dict[str, Any]:
    """Return the fields of a `graft.service.result_conversion.Conversion` for `result`, which is JSON."""
    step = running_step()
    assert step is not None, "it runs as a task"
    attempt = step.attempt
    assert isinstance(attempt, RunningAttempt)
    task = _load(attempt, PythonAction(target, role=role))
    converted = convert_to_return_type(task, msgspec.json.decode(result), make_decoder(attempt, pickle=False))
    if converted.obstacle:
        return {"warning": converted.obstacle}
    if converted.problem:
        return {"problem": converted.problem, "returns": converted.returns}
    if not converted.returns:
        return {}
    return {"value": converted.value, "ignored_key": str(converted.misspelling or "")}


def _load(attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
    app_code = attempt.resources.code.app_code
    if app_code is None:
        return load_function(attempt, action)
    return app_code.resolve_action(action, attempt.assignment.node)
