"""Export of spans through OpenTelemetry's OTLP/HTTP exporter, without its global tracer provider."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import Link, SpanContext, Status, StatusCode, TraceFlags

from graft.member.server.monitoring.spans import Span
from graft.plan.traceparents import Traceparent
from graft.version import __version__

NANOSECONDS_PER_MS: Final = 1_000_000
SCOPE: Final = InstrumentationScope("graft", __version__)


class OtlpExporter:
    """A client of a collector. Headers, certificates and timeouts come from the `OTEL_EXPORTER_OTLP_*` variables."""

    def __init__(self, endpoint: str, service: str) -> None:
        self._exporter = OTLPSpanExporter(endpoint)
        self._resource = Resource.create({"service.name": os.environ.get("OTEL_SERVICE_NAME") or service})

    def export(self, spans: Sequence[Span]) -> bool:
        """Send spans, and return whether the collector accepted them. Blocks while the exporter retries."""
        return self._exporter.export([self._convert(span) for span in spans]) is SpanExportResult.SUCCESS

    def close(self) -> None:
        self._exporter.shutdown()  # type: ignore[no-untyped-call]

    def _convert(self, span: Span) -> ReadableSpan:
        return ReadableSpan(
            span.name,
            _context(span.trace, span.id),
            _context(span.trace, span.parent) if span.parent else None,
            self._resource,
            span.attributes,
            links=() if span.link is None else (_link(span.link),),
            status=Status(StatusCode.ERROR, span.error) if span.error else Status(),
            start_time=span.start * NANOSECONDS_PER_MS,
            end_time=span.end * NANOSECONDS_PER_MS,
            instrumentation_scope=SCOPE,
        )


def _link(caller: Traceparent) -> Link:
    return Link(SpanContext(caller.trace, caller.span, is_remote=True, trace_flags=TraceFlags(caller.flags)))


def _context(trace: int, span: int) -> SpanContext:
    return SpanContext(trace, span, is_remote=False, trace_flags=TraceFlags(TraceFlags.SAMPLED))
