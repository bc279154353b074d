"""The one interface through which the language reaches the rest of Graft.

The language only declares steps. Running a flow, and making a step of an async flow, need packages that it must not
import. `graft.flow_runtime.GraftRuntime` implements those operations.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import cache
from typing import Any, Never, NoReturn, Protocol, cast

from graft.runtime_loader import load_runtime

# `Task`, `FlowFunction`, `FlowFile` and `Planned`. They are parameters, as `steps`, which defines them, imports this.


class Runtime[TaskT, FlowT, FileT, StepT](Protocol):
    """The operations on tasks and flows that need more than the language."""

    # Anywhere

    def run_flow(self, flow: FlowT | FileT, params: dict[str, Any]) -> Any:
        """Run a flow to its end, and return its result."""

    def enqueue(self, target: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: Mapping[str, Any]) -> object:
        """Start a run of an app's task or flow, and return its handle."""

    def aenqueue(
        self, target: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: Mapping[str, Any]
    ) -> Awaitable[Any]:
        """Return the coroutine, or in an async flow the step, that does so."""

    def enqueue_many(self, target: Any, calls: Iterable[Any], options: Mapping[str, Any]) -> object:
        """Start a run for each prepared call of an app's task or flow, and return their handles."""

    def aenqueue_many(self, target: Any, calls: Iterable[Any], options: Mapping[str, Any]) -> Awaitable[Any]:
        """Return the coroutine, or in an async flow the steps, that do so."""

    def validators_of(self, flow: FlowT) -> object:
        """Return the targets of the steps that validate a flow's params, as attributes."""

    def display(self, flow: FlowT) -> dict[str, str]:
        """Return a flow's graph, or its errors, by MIME type."""

    def is_async_flow_running(self) -> bool:
        """Return whether the calling code belongs to the function of an async flow."""

    # Only in an async flow

    def call_task(self, task: TaskT, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        """Return the step that calls a task."""

    def call_flow(self, flow: FlowT | FileT, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        """Return the step that runs a sub-flow."""

    def call_map(
        self,
        target: TaskT | FlowT | FileT,
        items: Iterable[Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Awaitable[Any]:
        """Return the steps that call a task or a flow once per item."""

    def call_builtin(
        self, verb: Callable[..., StepT], name: str, payload: object, keys: dict[str, Any]
    ) -> Awaitable[Any]:
        """Return the step that `verb(payload, **keys)` would declare in a `def` flow."""

    def declare_secret(self, name: str, source: dict[str, str]) -> None:
        """Make a secret available to the flow's further steps."""

    def refuse(self, problem: str, hint: str) -> NoReturn:
        """Fail the flow, whether or not it catches the exception that this raises."""

    def refuse_options(self, problem: str, hint: str) -> NoReturn:
        """Park the run because of a step's options, whether or not the flow catches the exception."""


@cache
def get_runtime() -> Runtime[Never, Never, Never, Never]:
    """Return the runtime, for the operations that take no task or flow. `steps` has it with their types."""
    return cast("Runtime[Never, Never, Never, Never]", load_runtime())
