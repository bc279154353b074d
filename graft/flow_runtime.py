"""The implementation of `graft_dsl.python.runtime.Runtime`: what calling a task or a flow does outside a `def` flow.

Calling a task as a plain function also comes here, so each operation imports only what it needs.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, NoReturn

import graft
from graft.async_flows.current import running, running_loop
from graft_dsl.python.app_tasks import as_flow
from graft_dsl.python.runtime import Runtime
from graft_dsl.python.steps import FlowFile, FlowFunction, Planned, Task


class GraftRuntime(Runtime[Task[..., Any], FlowFunction, FlowFile, Planned[Any]]):
    """The runtime of this process."""

    def run_flow(self, flow: FlowFunction | FlowFile, params: dict[str, Any]) -> Any:
        return graft.run(flow, params)

    def enqueue(self, target: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: Mapping[str, Any]) -> object:
        from graft.sdk.enqueueing import enqueue

        return enqueue(as_flow(target), args, kwargs, options)

    def aenqueue(
        self, target: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: Mapping[str, Any]
    ) -> Awaitable[Any]:
        from graft.sdk.enqueueing import aenqueue

        return aenqueue(as_flow(target), args, kwargs, options)

    def enqueue_many(self, target: Any, calls: Iterable[Any], options: Mapping[str, Any]) -> object:
        from graft.sdk.batches.enqueueing import enqueue_many

        return enqueue_many(as_flow(target), calls, options)

    def aenqueue_many(self, target: Any, calls: Iterable[Any], options: Mapping[str, Any]) -> Awaitable[Any]:
        from graft.sdk.batches.enqueueing import aenqueue_many

        return aenqueue_many(as_flow(target), calls, options)

    def validators_of(self, flow: FlowFunction) -> object:
        from graft.use_cases.flows.validated_params import validators_of

        return validators_of(flow)

    def display(self, flow: FlowFunction) -> dict[str, str]:
        from graft.use_cases.flows.flow_objects import display_data

        return display_data(flow)

    def is_async_flow_running(self) -> bool:
        return running.get() is not None

    def call_task(self, task: Task[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        from graft.async_flows.calls import call_task

        return call_task(task, args, kwargs)

    def call_flow(self, flow: FlowFunction | FlowFile, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        from graft.async_flows.calls import call_flow

        return call_flow(flow, args, kwargs)

    def call_map(
        self,
        target: Task[..., Any] | FlowFunction | FlowFile,
        items: Iterable[Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Awaitable[Any]:
        from graft.async_flows.calls import call_map

        return call_map(target, items, args, kwargs)

    def call_builtin(
        self, verb: Callable[..., Planned[Any]], name: str, payload: object, keys: dict[str, Any]
    ) -> Awaitable[Any]:
        from graft.async_flows.calls import call_builtin

        return call_builtin(verb, name, payload, keys)

    def declare_secret(self, name: str, source: dict[str, str]) -> None:
        running_loop().secrets.setdefault(name, source)

    def refuse(self, problem: str, hint: str) -> NoReturn:
        running_loop().refuse(problem, hint)

    def refuse_options(self, problem: str, hint: str) -> NoReturn:
        from graft.async_flows.calls import refuse_options

        refuse_options(problem, hint)
