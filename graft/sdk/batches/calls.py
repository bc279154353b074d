"""The checks of a batch's calls, whose errors name the call's position."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final

from graft.errors import GraftError, UsageError
from graft.plan.queueing import queueing_in
from graft_dsl.python.app_tasks import as_flow
from graft_dsl.python.prepared_calls import PreparedCall
from graft_dsl.python.steps import FlowFunction

Calls = list[PreparedCall[Any]]

_NAMES: Final = ("id", "alias", "coalesce")


@contextmanager
def at_position(position: int) -> Iterator[None]:
    """Add a call's position to the errors that it causes. They keep the types that `enqueue` would raise."""
    try:
        yield
    except GraftError as error:
        error.message = f"calls[{position}]: {error.message}"
        error.args = (error.message,)
        raise
    except TypeError as error:
        error.args = (f"calls[{position}]: {error}",)
        raise


def collect_calls(flow: FlowFunction, calls: Iterable[object], options: Mapping[str, Any]) -> Calls:
    """Return the calls, with the batch's options except for `connection`. Raises UsageError or TypeError."""
    name = flow.function.__name__
    shared = _given(options)
    shared.pop("connection", None)
    for option in _NAMES:
        if option in shared:
            hint = f"give each call its own: `{name}.using({option}=…).prepare(…)`"
            raise UsageError(f"`{option}` names one run, so it is not an option of `enqueue_many`", hint=hint)
    queueing_in(shared)
    given: object = calls  # Callers may ignore the annotation.
    if not isinstance(given, Iterable):
        if isinstance(given, AsyncIterable):
            raise TypeError(
                "a batch does not take an async iterable; collect its calls first: "
                f"`await {name}.aenqueue_many([call async for call in calls])`"
            )
        raise TypeError(f"`enqueue_many` takes an iterable of `{name}.prepare(…)`, not {type(calls).__name__}")

    collected = []
    for position, call in enumerate(calls):
        if not isinstance(call, PreparedCall):
            raise TypeError(f"calls[{position}]: expected the result of `{name}.prepare(…)`, not {type(call).__name__}")
        if as_flow(call.target) is not flow:
            problem = f"calls[{position}]: this is a call of `{call.target.function.__name__}`, not of this `{name}`"
            raise UsageError(problem, hint="call `enqueue_many` once for each task or flow")
        if call.options.get("connection") is not None:
            hint = f"pass it for the whole batch: `{name}.using(connection=…).enqueue_many(…)`"
            raise UsageError(f"calls[{position}]: `connection` is not an option of one call", hint=hint)
        collected.append(replace(call, options=shared | _given(call.options)) if shared else call)
    return collected


def _given(options: Mapping[str, Any]) -> dict[str, Any]:
    return {option: value for option, value in options.items() if value is not None}
