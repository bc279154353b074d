"""The operations on a flow object that need more than the language: `graft_dsl` calls them, and `graft` provides them.

The attributes are set when the `graft` package is imported, which is before any module can import this one.
"""

from __future__ import annotations

from contextvars import ContextVar

TYPE_CHECKING = False  # `graft` imports this module, and must not import `typing`
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

run: Callable[[Any, dict[str, Any]], Any]
"""Run a flow with params, and return its outputs."""

validators: Callable[[Any], Any]
"""Return the targets of the steps that validate a flow's params, as attributes."""

display: Callable[[Any], dict[str, str]]
"""Return a flow's graph, or its errors, by MIME type."""

parameters: Callable[[Any], tuple[list[str], bool, str | None]]
"""Return the parameters of a task's function, whether it accepts any others, and the one for its `Context`."""

restore: Callable[[Any, Any, Any], Any]
"""Return the result of a flow that is not async, given its stored outputs and a decoder."""

convert: Callable[[Any, Any, Any], Any]
"""Convert a stored value to an annotation, given a decoder. Raises ValueError."""

template: Callable[..., bytes]
"""Compile a step of an async flow (`graft.app.flows.templates`)."""

running: ContextVar[Any] = ContextVar("graft_async_flow", default=None)
"""The `graft.async_flows.execution.Execution` that the calling code belongs to, or None."""
