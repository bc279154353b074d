"""Hooks: runs triggered by events of another run (`graft.plan.hooks`).

`State.call_hook` queues the call. The hook starts in the same log entry, so a crash cannot lose it, but in its own
section, so its failure cannot roll back the event. It reads params and outputs from the triggering run, which cannot be
removed until the hook finishes.

The `anomaly` hook differs, because detection reads history and the clock. The leader does that
(`graft.service.anomalies`) and reports at least once, and the engine drops duplicates. A run with the hook is marked as
unassessed in the entry that finishes it, so the next leader makes the final report after a crash.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from itertools import count

import msgspec

from graft.engine import scopes, suspects
from graft.engine.backlog import moves
from graft.engine.commands import ReportAnomalies
from graft.engine.graph import PlanGraph
from graft.engine.records import NONE, Run, Step, anomaly_key, id_key, unassessed_key
from graft.engine.scheduler import admission, shared_pools
from graft.engine.state import Section, State
from graft.ids import hook_id
from graft.plan import ErrorRecord, encode
from graft.plan.hooks import ANOMALY_EVENT

_encode = msgspec.json.Encoder().encode


def sections(s: State) -> Iterator[Section]:
    """Yield a section for each hook triggered by this entry."""
    while s.calls:
        yield 0, partial(_start_call, s, *s.calls.pop(0))


def _start_call(s: State, event: str, caller: Run, step: Step | None) -> None:
    start(s, s.plans[caller.plan].hooks[event], caller, caller.base, _payload(caller, step))


def start(s: State, graph: PlanGraph, caller: Run | None, base: str, payload: Mapping[str, object]) -> Run:
    """Start a hook. One that no run has triggered is its own caller."""
    s.plans[graph.hash] = graph
    s.write("plans", bytes.fromhex(graph.hash), encode(graph.plan))
    if caller is None:
        ids = (f"{graph.plan.stored_name}-{number}" for number in count(s.meta.next_run))
        run = admission.add(s, next(id for id in ids if s.shelf.row(id_key(id)) is None), graph, base)
        run.caller = run.no
    else:
        s.edit(caller)
        caller.hooks += 1
        run = admission.add(s, hook_id(caller.id, caller.hooks), graph, base)
        _inherit(s, run, caller)
    s.index_run(run)
    s.record_event(run.no, 0, NONE, "running", "", 1)
    scopes.start_root(s, scopes.create_root(s, run, _encode(payload)), {}, frozenset())
    return run


def _inherit(s: State, run: Run, caller: Run) -> None:
    run.caller = caller.no
    run.priority = caller.priority
    run.tenant = caller.tenant
    run.context = caller.context
    shared_pools.declare(s, run, caller.shared_pools)
    # A hook starts on its caller's release, so it has not tried those that were offered since the caller joined that.
    run.moved = caller.moved
    run.may_repeat = suspects.is_suspect(s, caller)


def _payload(run: Run, step: Step | None) -> dict[str, object]:
    """Return a hook's payload: the run's status and the step involved."""
    if step is None:
        error = run.error or ErrorRecord(run.status, run.reason)
        return {"status": run.status, "error": None if run.status == "succeeded" else error}
    subject = {"scope": step.scope, "ordinal": step.ordinal, "reason": step.reason}
    return {"status": run.status, "error": step.error, "step": subject}


def report(s: State, command: ReportAnomalies) -> str | None:
    """Apply a report of anomalies, or return the reason for rejecting it."""
    moves.wake(s, command.run_no)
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
            payload = {"status": run.status, "error": None, "anomaly": msgspec.Raw(record)}
            start(s, s.plans[run.plan].hooks[ANOMALY_EVENT], run, run.base, payload)
    return None
