"""The entry points `enqueue_many` and `aenqueue_many`."""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Mapping
from typing import Any

from graft.errors import UsageError
from graft.sdk.batches.calls import Calls, at_position, collect_calls
from graft.sdk.batches.outcomes import Outcomes
from graft.sdk.enqueueing import aenqueue, app_of, check_no_connection
from graft.sdk.handles import AsyncRun, Run
from graft.sdk.waiters import BLOCKING, EVENT_LOOP, complete
from graft_dsl.python.recording import in_async_flow
from graft_dsl.python.steps import FlowFunction


def enqueue_many(flow: FlowFunction, calls: Iterable[object], options: Mapping[str, Any]) -> list[Run]:
    """Start a run for each call, given the `options` of the batch's `using`."""
    if in_async_flow():
        hint = f"use `await {flow.function.__name__}.aenqueue_many(…)`, whose starts are steps"
        raise UsageError("an async flow cannot call `enqueue_many`, since a replay would repeat it", hint=hint)
    collected = collect_calls(flow, calls, options)
    handles = complete(app_of(flow)._start_batch(BLOCKING, flow, collected, options.get("connection")))
    return [Run(handle) for handle in handles]


def aenqueue_many(flow: FlowFunction, calls: Iterable[object], options: Mapping[str, Any]) -> Awaitable[list[AsyncRun]]:
    """Return the coroutine that starts the runs or, in an async flow, the awaitable for their steps."""
    collected = collect_calls(flow, calls, options)
    if not in_async_flow():
        return app_of(flow)._start_batch(EVENT_LOOP, flow, collected, options.get("connection"))
    check_no_connection(options)
    return _steps_for(flow, collected)


def _steps_for(flow: FlowFunction, calls: Calls) -> Awaitable[list[AsyncRun]]:
    from graft.async_flows.peers.batches import StartSteps  # lazy: most programs run no flow in their own process

    def create_step(position: int) -> Any:
        call = calls[position]
        with at_position(position):
            return aenqueue(flow, call.args, call.kwargs, call.options)

    return StartSteps(
        f"{flow.function.__name__}.aenqueue_many",
        map(create_step, range(len(calls))),
        lambda accepted, refused: Outcomes(EVENT_LOOP, calls, accepted, refused).handles(),
    )
