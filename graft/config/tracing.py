"""The settings for exporting OpenTelemetry traces."""

from __future__ import annotations

from attrs import frozen

from graft.config.fields import between, matches, setting


@frozen
class TracingSettings:
    """Settings for OpenTelemetry tracing. They should be the same on all members."""

    endpoint: str = setting(
        "",
        "The OTLP/HTTP URL for traces, such as `http://collector:4318/v1/traces`. Tracing is disabled if empty.",
        check=matches(r"(https?://[^\s/?#@]+/[^\s#]+)?", "a URL with a path, such as http://collector:4318/v1/traces"),
    )
    sample_ratio: float = setting(1.0, "The fraction of runs to trace.", check=between(0, 1))
