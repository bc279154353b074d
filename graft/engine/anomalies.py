"""The start of `anomaly` hooks.

Detection reads history and the clock, so the leader does it (`graft.service.anomalies`) and reports at least once. The
engine drops duplicates. A run with the hook is marked as unassessed in the entry that finishes it, so the next leader
makes the final report after a crash.
"""

from __future__ import annotations

import msgspec

from graft.engine import hooks
from graft.engine.anomaly_commands import ReportAnomalies, anomaly_key, unassessed_key
from graft.engine.state import State
from graft.plan.hooks import ANOMALY_EVENT


def report(s: State, command: ReportAnomalies) -> str | None:
    """Apply a report, or return the reason for rejecting it."""
    run = s.runs.get(command.run_no)
    if run is not None:
        s.edit(run)  # if it was loaded for this command, the next drain evicts it again
        if (run.generation, run.plan) != (command.generation, command.plan):
            return "the run was retried or upgraded since"
    if command.is_final:
        s.write("keys", unassessed_key(command.run_no), None)
    if run is None or ANOMALY_EVENT not in s.plans[run.plan].hooks:
        return None
    for anomaly_id, record in command.anomalies:
        if not s.known_ids.get(key := anomaly_key(run.no, anomaly_id)):
            s.claim_id(key, run.no)
            s.write("values", key, record)
            hooks.begin(s, ANOMALY_EVENT, run, {"status": run.status, "error": None, "anomaly": msgspec.Raw(record)})
    return None
