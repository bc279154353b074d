"""The lookup of the Django task that a run names, and the check that this release can call it."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from types import FunctionType
from typing import Any, Final

import msgspec
from django.utils.module_loading import import_string

from graft.api.django_calls import DjangoCall
from graft.django.frameworks import FRAMEWORKS, framework_of
from graft.usercode.function_calls import CallDescription
from graft.usercode.functions import ArgumentProblem
from graft.utilities.type_hints import signature

_KEEP_PATH: Final = "if it has moved or been renamed, keep it importable under that path"
_KEEP_PARAMETERS: Final = "keep old parameters while runs have them, and give new ones a default"
_NOT_COVERED: Final = (
    "the app's default release does not change with this module, so set `App(release=…)` to a build id; "
    "otherwise the run needs `graft retry` after the fix"
)


def import_task(path: str) -> Any:
    """Return the task with a dotted path. Raises TypeError for anything else, so params cannot name any function."""
    task = import_string(path)
    framework_of(task)
    return task


def check_call(params: Mapping[str, Any]) -> None:
    """Raise ArgumentProblem if this release lacks a run's task, or the task does not take the run's arguments."""
    path = params.get("task")
    if not isinstance(path, str):
        return
    call = _parse_call(params.get("call"))
    try:
        task = import_task(path)
    except (Exception, SystemExit) as error:
        problem = f"this release cannot import the task `{path}`: {type(error).__name__}: {error}"
        raise ArgumentProblem(problem, _KEEP_PATH, *_release_hints(path, call)) from None
    if call is None:
        return
    if mismatch := describe_mismatch(task, *json.loads(call.arguments)):
        problem = f"in this release, `{path}` does not take the run's arguments: {mismatch}"
        raise ArgumentProblem(problem, _KEEP_PARAMETERS, *_release_hints(path, call))


def describe_mismatch(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
    """Return why a task does not take these arguments, or an empty string if it may take them."""
    if type(task.func) is not FunctionType or hasattr(task.func, "__signature__"):
        # A proxy, such as one of wrapt, and a declared signature both hide what a call needs.
        return ""
    context = [None] if task.takes_context else []
    # A decorator may add or remove arguments, so only the outermost signature tells what a call needs.
    declared = signature(task.func, follow_wrapped=False)
    try:
        declared.bind(*context, *args, **kwargs)
    except TypeError as error:
        return str(error)
    return ""


def describe_call(params: Mapping[str, Any]) -> CallDescription:
    """Return the call of the Django task that a run names. Its forwarder returns the result as JSON."""
    args, kwargs = json.loads(msgspec.convert(params["call"], DjangoCall).arguments)
    return CallDescription(params["task"], tuple(args), kwargs, json.loads)


def _parse_call(stored: object) -> DjangoCall | None:
    """Return the param `call`, or None if it was not loaded, or is so malformed that no release could take it."""
    try:
        call = msgspec.convert(stored, DjangoCall)
        args, kwargs = json.loads(call.arguments)
    except msgspec.ValidationError, ValueError, TypeError:
        return None
    return call if isinstance(args, list) and isinstance(kwargs, dict) else None


def _release_hints(path: str, call: DjangoCall | None) -> list[str]:
    """Return a hint if a fix of the task would not make a new release, which is what a parked run waits for."""
    backends = FRAMEWORKS[0].backends
    if call is None or call.backend not in backends:
        return []
    app = getattr(backends[call.backend], "app", None)
    return [] if app is None or app._release_covers(path) else [_NOT_COVERED]
