"""The task that converts a user's result for a step to the return type of that step's function.

`graft.service.result_conversion` runs it in place of the function, because only a worker can import the classes. It is
an ordinary task, so its value is stored as the function's would have been. A worker of an earlier release lacks this
module and fails, whereas it would ignore a flag on the step's own node, and repeat the effect.
"""

from __future__ import annotations

import inspect
import typing
from typing import Any

import msgspec

from graft.plan.actions import PythonAction
from graft.plan.python_types import class_kind, field_annotations, unwrap_annotation
from graft.plan.tags import escape
from graft.usercode.functions import PythonFunction
from graft.usercode.signatures import result_annotation
from graft.usercode.structuring import UNIONS, is_pydantic_type
from graft.usercode.typed_arguments import convert_typed
from graft.worker.attempt import RunningAttempt
from graft.worker.kinds.functions import load_function
from graft.worker.python.current_step import running_step
from graft.worker.python.typed_values import make_decoder


async def convert_resolution(target: str, role: Any, result: str) -> dict[str, Any]:
    """Return the fields of a `graft.service.result_conversion.Conversion` for `result`, which is JSON."""
    step = running_step()
    assert step is not None, "it runs as a task"
    attempt = step.attempt
    assert isinstance(attempt, RunningAttempt)
    annotation = result_annotation(_load(attempt, PythonAction(target, role=role)))
    if annotation in (inspect.Parameter.empty, Any, object):
        return {}
    if isinstance(annotation, str):
        return {"warning": f"its return type `{annotation}` cannot be imported"}

    name = inspect.formatannotation(annotation)
    value = escape(msgspec.json.decode(result))
    is_expressible = _is_expressible(annotation, ())
    try:
        converted = convert_typed(annotation, value, make_decoder(attempt, pickle=False), None)
    except Exception as error:  # A validator may raise anything.
        if is_expressible:
            return {"problem": " ".join(str(error).split()) or type(error).__name__, "returns": name}
    else:
        if is_expressible or converted is None:
            return {"value": converted}
    return {"warning": f"JSON cannot express its return type `{name}`"}


def _load(attempt: RunningAttempt, action: PythonAction) -> PythonFunction:
    app_code = attempt.resources.code.app_code
    if app_code is None:
        return load_function(attempt, action)
    return app_code.resolve_action(action, attempt.assignment.node)


def _is_expressible(annotation: Any, seen: tuple[Any, ...]) -> bool:
    """Return whether JSON can describe a value of a type, other than None or an empty container."""
    annotation = unwrap_annotation(annotation)
    cls = typing.get_origin(annotation) or annotation
    parts = typing.get_args(annotation)
    if cls in UNIONS:
        return any(_is_expressible(part, seen) for part in parts if part is not type(None))
    if not isinstance(cls, type) or cls in (Any, object) or annotation in seen or is_pydantic_type(cls):
        return True
    if (fields := field_annotations(cls)) is not None:
        parts = tuple(hint for name, hint in fields.items() if getattr(cls, name, ...) is not None)
    elif class_kind(cls) == "Any":
        return False
    return all(_is_expressible(part, (*seen, annotation)) for part in parts)
