"""The calls of Django's tasks in a recording test, which lists them like those of the app's own tasks."""

from __future__ import annotations

import inspect
import json
from typing import Any

import msgspec
from attrs import evolve

from graft.api.django_calls import DjangoCall
from graft.django.task_targets import import_task
from graft.plan.task_runs import STAR_ARGS, STAR_KWARGS
from graft.use_cases.app_testing.enqueued_calls import EnqueuedCall
from graft.utilities.type_hints import signature


def describe_django_call(recorded: EnqueuedCall) -> EnqueuedCall:
    """Replace the start of a backend's queue with the call of the Django task that it carries."""
    path = recorded.params["task"]
    call = msgspec.convert(recorded.params["call"], DjangoCall)
    args, kwargs = json.loads(call.arguments)
    return evolve(recorded, name=path, params=_params_of(import_task(path), args, kwargs), queue=call.queue)


def _params_of(task: Any, args: list[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Name the arguments of a call. They stay unnamed if they fit only a decorator's wrapper."""
    parameters = list(signature(task.func).parameters.values())
    declared = inspect.Signature(parameters[1:] if task.takes_context else parameters)
    try:
        params = declared.bind(*args, **kwargs).arguments
    except TypeError:
        return {STAR_ARGS: args, STAR_KWARGS: kwargs}
    for parameter in parameters:
        if parameter.kind is parameter.VAR_POSITIONAL and parameter.name in params:
            params[STAR_ARGS] = list(params.pop(parameter.name))
        elif parameter.kind is parameter.VAR_KEYWORD and parameter.name in params:
            params[STAR_KWARGS] = params.pop(parameter.name)
    return params
