"""The OpenTelemetry span in which a caller starts a run."""

import sys


def current_trace() -> dict[str, str]:
    """Return the W3C headers of the current span, if there is one. OpenTelemetry is only imported if it is in use."""
    headers: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        TraceContextTextMapPropagator().inject(headers)
    return headers
