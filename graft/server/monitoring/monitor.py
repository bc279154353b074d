"""The wiring of flow metrics, run logs, anomaly detection and traces into a member."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import TYPE_CHECKING, Final

import trio

from graft.cluster.member import ClusterMember
from graft.config import Settings
from graft.engine_driver.host import AttemptRunner
from graft.errors import UsageError
from graft.observability.instruments import Measurements, Registry
from graft.server.monitoring.flow_metrics import FlowMetrics
from graft.server.monitoring.run_log import RunLog
from graft.server.monitoring.tracing import DROPPED, TracedWorker, Tracer
from graft.service.anomalies import AnomalyCounter, AnomalyHooks

if TYPE_CHECKING:
    from graft.server.monitoring.otlp import OtlpExporter

FLUSH_SECONDS: Final = 5.0  # for the pending traces at shutdown


class Monitor:
    """The observers that a member's settings enable. Raises UsageError if tracing is enabled but cannot work."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._registry = settings, Registry()
        self._exporter = _make_exporter(settings) if settings.tracing.endpoint else None
        self._metrics: FlowMetrics | None = None
        self._tracer: Tracer | None = None
        self._registry.add(DROPPED, 0)

    @asynccontextmanager
    async def observe(self, member: ClusterMember, cluster: str, nursery: trio.Nursery) -> AsyncIterator[None]:
        """Observe a member's runs, and export the pending traces on exit."""
        settings, host, runs = self._settings, member.host, member.runs
        host.observers.append(RunLog(host, cluster))
        nursery.start_soon(AnomalyHooks(host, runs).run)  # noqa: ASYNC113 - no need to wait for start-up
        if settings.observability.http_listen:
            self._metrics = FlowMetrics(host, self._registry, settings.observability.max_flow_labels)
            host.observers.append(self._metrics)
            nursery.start_soon(AnomalyCounter(host, runs, self._metrics.count_anomaly).run)  # noqa: ASYNC113
        if self._exporter is None:
            yield
            return
        self._tracer = Tracer(host, cluster, settings.tracing.sample_ratio, self._exporter.export, self._registry)
        host.observers.append(self._tracer)
        nursery.start_soon(self._tracer.run)  # noqa: ASYNC113 - no need to wait for start-up
        with closing(self._exporter):
            yield
            with trio.move_on_after(FLUSH_SECONDS):
                await self._tracer.flush()

    def traced(self, worker: AttemptRunner) -> AttemptRunner:
        """Return a worker whose attempts receive their trace context, if tracing is enabled."""
        return worker if self._tracer is None else TracedWorker(worker, self._tracer)

    def snapshot(self) -> tuple[Measurements, Registry]:
        """Return the sampled and the recorded metrics, which another thread may then read."""
        return {} if self._metrics is None else self._metrics.sample(), self._registry.copy()


def _make_exporter(settings: Settings) -> OtlpExporter:
    try:
        from graft.server.monitoring.otlp import OtlpExporter

        return OtlpExporter(settings.tracing.endpoint, settings.service_name)
    except ImportError:
        hint = "pip install 'graft-flow[otel]'"
        raise UsageError("`tracing.endpoint` needs OpenTelemetry, which is not installed", hint=hint) from None
    except (OSError, RuntimeError, ValueError) as error:
        raise UsageError(f"cannot set up tracing: {error}", hint="check the OTEL_* environment variables") from None
