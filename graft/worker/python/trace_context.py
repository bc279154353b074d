"""Propagation of an attempt's trace context into a Python step."""

from __future__ import annotations

from typing import TYPE_CHECKING

try:
    from opentelemetry import context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError:  # the step's environment need not have it
    HAS_OPENTELEMETRY = False
else:
    HAS_OPENTELEMETRY = True

if TYPE_CHECKING:
    from graft.worker.python.current_step import PythonStep


def enter_trace(step: PythonStep, traceparent: str) -> None:
    """Make the span of the attempt or of the run's caller the parent of those of the step and its subprocesses.

    The context is never detached, because it ends with the attempt's task.
    """
    step.variables = [*step.variables, f"TRACEPARENT={traceparent}".encode()]
    if HAS_OPENTELEMETRY:
        carrier = dict(step.start_context)
        if carrier.get("traceparent") != traceparent:  # The caller's `tracestate` is about another trace.
            carrier = {"traceparent": traceparent}
        context.attach(TraceContextTextMapPropagator().extract(carrier))
