"""Classification of arguments as serialized instances or constructor input."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path

from graft.expressions.dataflow import StepDataflow
from graft.plan.python_types import PythonType
from graft.usercode import PythonFunction, resolve
from graft.usercode.signatures import result_type
from graft.usercode.structuring import IsInstance


def constructed_arguments(function: PythonFunction, dataflow: StepDataflow, base: Path) -> dict[str, IsInstance]:
    """Return the arguments that come from Python code: results of functions, and literals of a Python flow."""
    producers = dict.fromkeys(dataflow.literal_arguments if function.is_task else (), ()) | dataflow.returned_arguments
    return {name: partial(_is_returned, targets, base) for name, targets in producers.items()}


def _is_returned(targets: tuple[str, ...], base: Path, cls: type) -> bool:
    """Return whether one of the functions declares `cls` in its result. Called only if a hook changes a value."""
    for target in targets:
        with suppress(Exception):  # its module may be importable only where that step ran
            if cls.__qualname__ in class_names(result_type(resolve(target, base))):
                return True
    return False


def class_names(type_: PythonType) -> set[str]:
    """Return the names of the user's classes in a type."""
    return {type_.label}.union(*map(class_names, type_.args)) - {""}
