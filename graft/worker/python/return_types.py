"""Conversion of JSON that stands in for a task's result, from a user or a check, to the task's return type."""

from __future__ import annotations

import inspect
import typing
from typing import Any, NamedTuple

from graft.plan.misspellings import Misspelling
from graft.plan.python_types import class_kind, field_annotations, unwrap_annotation
from graft.plan.tags import escape
from graft.usercode.functions import PythonFunction
from graft.usercode.message_keys import find_misspellings
from graft.usercode.signatures import result_annotation
from graft.usercode.structuring import UNIONS, is_pydantic_type
from graft.usercode.typed_arguments import convert_typed
from graft.values import Decoder


class Converted(NamedTuple):
    """The outcome of a conversion. Unless it has succeeded, `value` is the JSON."""

    value: Any
    # The name of the return type, or "" if the task declares none.
    returns: str = ""
    # Why the JSON does not match the type.
    problem: str = ""
    # Why the JSON cannot be converted, although it may be right.
    obstacle: str = ""
    # A key that may have been meant for a field which has got its default.
    misspelling: Misspelling | None = None


def convert_to_return_type(task: PythonFunction, data: Any, decoder: Decoder) -> Converted:
    """Convert decoded JSON to the type that `task` returns."""
    annotation = result_annotation(task)
    if annotation in (inspect.Parameter.empty, Any, object):
        return Converted(data)
    if isinstance(annotation, str):
        return Converted(data, annotation, obstacle=f"its return type `{annotation}` cannot be imported")

    name = inspect.formatannotation(annotation)
    is_expressible = _is_expressible(annotation, ())
    try:
        value = convert_typed(annotation, escape(data), decoder, None)
    except Exception as error:  # A validator may raise anything.
        if is_expressible:
            return Converted(data, name, problem=" ".join(str(error).split()) or type(error).__name__)
    else:
        if is_expressible or value is None:
            misspelling = next(find_misspellings(annotation, data, value), None)
            return Converted(value, name, misspelling=misspelling)
    return Converted(data, name, obstacle=f"JSON cannot express its return type `{name}`")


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
