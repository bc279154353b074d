"""Signatures of Python targets, for compile-time checks in `graft_dsl`."""

from __future__ import annotations

import functools
import inspect
import sys
from pathlib import Path
from typing import Any, get_args, get_origin

from graft.errors import import_hint
from graft.plan.python_classes import annotated_type
from graft.plan.python_types import PythonType
from graft.plan.signature import Signature
from graft.targets.annotations import type_tree
from graft.targets.functions import PythonFunction, resolve
from graft.targets.importer import TargetProblem
from graft.targets.node_result import NodeResult
from graft.targets.operands import untyped_operands
from graft.targets.passable import unpassable_class


def signature(target: str, base: str) -> Signature:
    """Import `target` in this process, for a flow in the directory `base`, and return its signature.

    Raises LookupError if the target is missing or its import fails.
    """
    try:
        return signature_of(resolve(target, Path(base)))
    except TargetProblem:
        raise
    except (Exception, SystemExit, GeneratorExit) as error:
        raise _import_failed(target, error) from error


@functools.lru_cache(maxsize=4096)
def signature_of(function: PythonFunction) -> Signature:
    params = tuple(
        (param.name, _declared_type(param.annotation, True), param.required) for param in function.params.values()
    )
    annotations = {param.name: param.annotation for param in function.params.values()} | {"return": function.returns}
    return Signature(
        params=params,
        returns=_declared_type(function.returns, False),
        accepts_any=function.accepts_any,
        context=function.context,
        is_async=function.is_async,
        doc=function.doc,
        python_returns=result_type(function),
        untyped_operands=untyped_operands(function),
        unpassable=tuple((name, cls) for name, hint in annotations.items() if (cls := unpassable_class(hint))),
        is_wrapped=function.is_wrapped,
    )


@functools.lru_cache(maxsize=4096)
def result_type(function: PythonFunction) -> PythonType:
    """Return the Python type that a function declares for its result."""
    return annotated_type(result_annotation(function))


def result_annotation(function: PythonFunction) -> Any:
    """Return the annotation of a function's result, which excludes any state update."""
    annotation = function.returns
    if annotation is NodeResult or get_origin(annotation) is NodeResult:
        (annotation,) = get_args(annotation) or (Any,)
    return annotation


def _declared_type(annotation: Any, argument: bool) -> Any | None:
    if annotation is inspect.Parameter.empty or isinstance(annotation, str):
        return None
    if annotation is NodeResult:
        return None
    if get_origin(annotation) is NodeResult:  # state updates are not part of the result
        (annotation,) = get_args(annotation)
    return type_tree(annotation, argument=argument)


def _import_failed(target: str, error: BaseException) -> TargetProblem:
    module = target.partition(":")[0]
    frame = error.__traceback__
    location = ""
    while frame is not None:  # find the innermost frame
        code = frame.tb_frame.f_code
        if not code.co_filename.startswith("<frozen"):
            location = f" ({code.co_filename}:{frame.tb_lineno})"
        frame = frame.tb_next
    if isinstance(error, SyntaxError):
        location = f" ({error.filename}:{error.lineno})"
    text = str(error) or type(error).__name__
    return TargetProblem(
        f"importing module `{module}` (required by `{target}`) failed: {type(error).__name__}: {text}{location}",
        type=f"python.{type(error).__name__}",
        hint=import_hint(sys.executable) if isinstance(error, ImportError) else "",
    )
