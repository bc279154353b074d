"""Log records for started and failed runs."""

from __future__ import annotations

import logging

from graft.engine.records import Run
from graft.engine_driver.host import Host
from graft.engine_driver.observer import MemberObserver
from graft.namespaces import namespace_of, unqualified
from graft.observability.logs import RUN_LOGGER
from graft.plan import ErrorRecord
from graft.server.monitoring.spans import trace_id
from graft.statuses import BAD

log = logging.getLogger(RUN_LOGGER)


class RunLog(MemberObserver):
    """An observer that logs the runs that were requested from this member and, on the leader, those that fail."""

    def __init__(self, host: Host, cluster: str) -> None:
        self._host, self._cluster = host, cluster

    def run_started(self, run_id: str) -> None:
        if log.isEnabledFor(logging.INFO) and (run := self._host.view.run_by_id(run_id)) is not None:
            log.info("run %s started", run.id, extra=self._fields(run))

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
