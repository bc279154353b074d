"""Tracing a Python flow (`file.py`, `file.py:flow`, `package.module:flow`) in this process."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Collection
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from graft.errors import UsageError
from graft.programs.flow_files import closest_flow

if TYPE_CHECKING:
    from graft.plan.signature import Signature
    from graft_dsl.python.documents import Inspection
    from graft_dsl.python.locations import WrittenDocument
    from graft_dsl.python.steps import FlowFunction

DEFAULT_NAME = "flow.py"  # used when FLOW is a directory
BUILD_SECONDS = 5.0  # for the flow function, excluding imports


class PythonTarget(msgspec.Struct, frozen=True):
    """A reference to a Python flow. `base` is its import root, and an empty `name` means the module's only flow."""

    display_name: str
    module: str
    name: str
    base: Path


def python_target(target: str, base: str = "") -> PythonTarget | None:
    """Parse `target` relative to `base`, or return None if it is not a Python flow. Raises UsageError."""
    inside = Path(target, DEFAULT_NAME)
    if target and (base / inside).is_file() and not (base / inside).with_suffix(".toml").is_file():
        target = str(inside)
    module, colon, name = target.rpartition(":")
    if target.endswith(".py") or not colon:
        module, name = target, ""
    if module.endswith(".py"):
        module = os.path.join(base, module)
        file = Path(module)
        if not file.is_file():
            other = closest_flow(file.parent, file.name)
            hint = f"did you mean {other}?" if other else "FLOW is a .toml or .py file, or module:flow"
            raise UsageError(f"there is no file {module}", hint=hint)
        if not file.stem.isidentifier():
            suggestion = "".join(char if char.isalnum() else "_" for char in file.stem)
            raise UsageError(
                f"{module} cannot be imported: {file.stem} is not a valid module name", hint=f"try {suggestion}.py"
            )
        return PythonTarget(module, file.stem, name, file.parent)
    if colon and name.isidentifier() and module.replace(".", "").isidentifier() and not Path(base, target).exists():
        return PythonTarget(module, module, name, Path(base))
    return None


def build_in_process(target: PythonTarget, seconds: float) -> dict[str, WrittenDocument]:
    """Trace the flow in this process. Raises TargetProblem if its module is missing."""
    from graft.usercode.forked_resolver import configured_timeout
    from graft.usercode.importer import import_module
    from graft_dsl.python.builder import build_flow

    def load() -> Any:
        return import_module(f"{target.module}:{target.name or 'flow'}", target.module, target.base)

    build_seconds = min(seconds, configured_timeout(BUILD_SECONDS))
    return build_flow(
        load, target.name, target.display_name, target.base, inspection(target.base), build_seconds, seconds
    )


def inspection(base: Path | None = None) -> Inspection:
    """Return the hooks through which the compiler inspects the annotations of a flow in the directory `base`."""
    from graft.usercode.annotations import type_tree
    from graft.usercode.functions import PythonFunction, inspect_function
    from graft.usercode.input_forms import UNKNOWN, input_form
    from graft.usercode.losses import is_untyped, literal_loss
    from graft.usercode.param_validators import has_rules
    from graft.usercode.signatures import signature_of
    from graft.usercode.structuring import construct_literal
    from graft.values.defaults import has_records
    from graft.values.hints import is_json
    from graft_dsl.python.documents import Inspection

    @functools.cache  # a task may be called thousands of times
    def inspected(function: Callable[..., Any]) -> PythonFunction:
        return inspect_function(f"{function.__module__}:{function.__qualname__}", function)

    def signature(function: Callable[..., Any]) -> Signature:
        return signature_of(inspected(function))

    def loss(function: Callable[..., Any] | None, name: str, value: Any, is_whole: bool) -> str:
        if function is None:  # the annotations are unknown, but none restores a time zone
            return literal_loss(name, value, datetime, is_whole=False)
        param = inspected(function).params.get(name)
        return literal_loss(name, value, param.annotation, is_whole=is_whole) if param else ""

    def construct(function: Callable[..., Any], name: str, value: Any) -> Any:
        param = inspected(function).params.get(name) if type(value) in (dict, list) and is_json(value) else None
        return value if param is None else construct_literal(param.annotation, value)

    def as_input(name: str, value: Any, annotation: Any, read_fields: Collection[str]) -> Any:
        if not has_records(value):
            return value
        # Without an annotation, a DAG leaves the conversion to its tasks.
        return input_form(name, value, UNKNOWN if is_untyped(annotation) else annotation, read_fields)

    validation = functools.partial(_validate_key, base)
    return Inspection(
        lambda annotation: type_tree(annotation, argument=True),
        signature,
        validation_of=validation,
        has_rules=has_rules,
        loss_of=loss,
        construct=construct,
        input_form=as_input,
    )


def _validate_key(
    base: Path | None, flow: FlowFunction, name: str, target_of: Callable[[Any], str] | None
) -> dict[str, Any]:
    """Return the `validate` key of a param, if it needs one. `base` is where a validator may be stored."""
    from graft.plan.types import render_type
    from graft.usercode.by_value.origins import is_importable
    from graft.usercode.param_validators import input_type, needs_validator

    validator = getattr(flow.validators, name, None)
    if validator is None or not needs_validator(validator.annotation):
        return {}
    if target_of is not None:
        target = target_of(validator)
    elif base is None or is_importable(validator):
        target = f"{validator.__module__}:{validator.__qualname__}"
    else:  # such as a sub-flow that a function creates
        from graft.usercode.by_value.pickling import store_task

        target = store_task(validator, base)
    return {"validate": {"python": target, "type": render_type(input_type(validator.annotation))}}
