"""A member's monitoring: run logs, and the wiring of flow metrics, anomaly detection and traces."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from typing import TYPE_CHECKING, Final

import trio

from graft.config import Settings
from graft.engine.driver.host import Host
from graft.engine.driver.observer import MemberObserver
from graft.engine.effects import Happened
from graft.engine.operations.releases import awaits_code
from graft.engine.records import Run
from graft.errors import UsageError
from graft.member.cluster.member import ClusterMember
from graft.member.server.monitoring.flow_metrics import FlowMetrics
from graft.member.server.monitoring.spans import trace_id
from graft.member.server.monitoring.trace_export import DROPPED, Tracer
from graft.namespaces import namespace_of, unqualified
from graft.observability.instruments import Measurements, Registry
from graft.observability.logs import RUN_LOGGER
from graft.plan import ErrorRecord
from graft.reasons import parse_reason
from graft.service.anomalies import AnomalyCounter, AnomalyHooks
from graft.statuses import BAD
from graft.worker.assignment import Assignment

if TYPE_CHECKING:
    from graft.member.server.monitoring.otlp import OtlpExporter

log = logging.getLogger(RUN_LOGGER)
cluster_log = logging.getLogger("graft.cluster")  # Unlike the other, it is enabled in every log format.

FLUSH_SECONDS: Final = 5.0  # for the pending traces at shutdown


class RunLog(MemberObserver):
    """An observer that logs the runs started through this member and, on the leader, those that fail or park."""

    def __init__(self, host: Host, cluster: str) -> None:
        self._host, self._cluster = host, cluster
        self._next_run = host.engine.state.meta.next_run  # the number of the first run that has had no events

    def run_started(self, run_id: str) -> None:
        if log.isEnabledFor(logging.INFO) and (run := self._host.view.run_by_id(run_id)) is not None:
            log.info("run %s started", run.id, extra=self._fields(run))

    def run_changed(self, batch: Happened) -> None:
        state = self._host.engine.state
        if batch.run >= self._next_run:
            # Log a new run if a flow has started it. No request reports such a start, so the leader does.
            self._next_run = batch.run + 1
            is_logged = log.isEnabledFor(logging.INFO) and self._host.leads
            if is_logged and (run := self._host.view.run(batch.run)) and run.starter:
                log.info("run %s started by run %s", run.id, run.starter, extra=self._fields(run) | {"request_id": ""})
        for event in batch.events:
            if not (
                event.kind == "waiting" and parse_reason(event.reason).kind == "gave_up" and self._host.driver.leads
            ):
                continue
            step = state.steps.get((batch.run, event.scope, event.ordinal))
            if step is not None and step.error is not None and awaits_code(step, state.node_of(step)):
                path = self._host.paths.path(batch.run, event.scope, event.ordinal)
                fields = self._fields(state.runs[batch.run]) | {"step": path, "error_type": step.error.type}
                by = f" by release {step.release}" if step.release else ""
                cluster_log.warning(
                    "run %s was parked%s: %s", batch.run_id, by, step.error.title, extra=fields | {"request_id": ""}
                )
                return

    def state_replaced(self) -> None:
        self._next_run = self._host.engine.state.meta.next_run

    def run_finished(self, number: int) -> None:
        if not (log.isEnabledFor(logging.WARNING) and self._host.driver.leads):
            return
        run = self._host.view.run(number)
        if run is None or run.status not in BAD:
            return
        error = ErrorRecord(run.status, run.reason)
        if run.error is not None:
            error = self._host.paths.resolve_error(number, next(run.error.leaves(), run.error))
        fields = self._fields(run) | {"status": run.status, "step": error.node, "error_type": error.type}
        log.warning("run %s failed: %s: %s", run.id, error.type, error.title, extra=fields | {"request_id": ""})

    def _fields(self, run: Run) -> dict[str, str]:
        return {
            "namespace": namespace_of(run.id),
            "flow": unqualified(run.name),
            "run_id": unqualified(run.id),
            "trace_id": f"{trace_id(self._cluster, run.no, run.id):032x}",
        }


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

    @property
    def traceparent(self) -> Callable[[Assignment], str] | None:
        """The source of the trace contexts of attempts, if tracing is enabled."""
        return None if self._tracer is None else self._tracer.traceparent

    def snapshot(self) -> tuple[Measurements, Registry]:
        """Return the sampled and the recorded metrics, which another thread may then read."""
        return {} if self._metrics is None else self._metrics.sample(), self._registry.copy()


def _make_exporter(settings: Settings) -> OtlpExporter:
    try:
        from graft.member.server.monitoring.otlp import OtlpExporter

        return OtlpExporter(settings.tracing.endpoint, settings.service_name)
    except ImportError:
        hint = "pip install 'graft-flow[otel]'"
        raise UsageError("`tracing.endpoint` needs OpenTelemetry, which is not installed", hint=hint) from None
    except (OSError, RuntimeError, ValueError) as error:
        raise UsageError(f"cannot set up tracing: {error}", hint="check the OTEL_* environment variables") from None
