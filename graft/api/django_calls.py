"""The stored form of a call of a Django task, which `graft.django.Backend` writes and lists of runs read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec


class DjangoCall(msgspec.Struct, frozen=True):
    """The param `call` of an enqueued Django task. Times are Unix seconds."""

    backend: str
    queue: str
    priority: int
    run_after: float | None
    enqueued_at: float
    arguments: str  # the JSON of the pair of `args` and `kwargs`


def format_django_arguments(params: Mapping[str, Any]) -> str | None:
    """Return the arguments of a Django task as in `7, to="ann"`, or None if these are the params of another run."""
    if params.keys() != {"task", "call"}:
        return None
    try:
        call = msgspec.convert(params["call"], DjangoCall)
        args, kwargs = msgspec.json.decode(call.arguments, type=tuple[list[Any], dict[str, Any]])
        positional = [msgspec.json.encode(value).decode() for value in args]
        named = [f"{name}={msgspec.json.encode(value).decode()}" for name, value in kwargs.items()]
    except msgspec.DecodeError, RecursionError:
        return None
    return ", ".join(positional + named)
