"""The replicated counters behind `graft.engine.scheduler.fair_queue`.

They are updated only under contention, so a lone run pays nothing.
"""

from __future__ import annotations

from graft.engine.graph import QueueLine
from graft.engine.records import Flow, Run
from graft.engine.replay_rules import FAIR_RULES
from graft.engine.scheduler import tenants
from graft.engine.state import State


def next_number(s: State) -> int:
    """Return the next sequence number, used for both queue positions and starts."""
    s.edit(s.meta)
    s.meta.next_position += 1
    return s.meta.next_position - 1


def join(s: State, run: Run) -> None:
    """Add a live run to the back of the rotation."""
    if s.meta.rules < FAIR_RULES:
        return
    number = next_number(s)
    flow = s.flows.get(run.name)
    if flow is None:
        flow = Flow(name=run.name, served=number)
        s.add(flow)
    s.edit(flow)
    flow.runs += 1
    s.edit(run)
    run.served = number


def leave(s: State, run: Run) -> None:
    """Remove a finished run from the rotation."""
    flow = s.flows.get(run.name)
    if flow is not None:
        s.edit(flow)
        flow.runs -= 1
        if not flow.runs:
            s.delete(flow)


def enable(s: State) -> None:
    """Enable fair queueing, including for steps that are already queued."""
    for run in s.live_runs():
        join(s, run)
    s.rebuild_queue()


def charge_tenant(s: State, run: Run, priority: int, line: QueueLine) -> None:
    """Pass the turn to the next tenant after a step started. This changes nothing in a flow without tenants."""
    flow = s.flows.get(run.name)
    if flow is not None and (run.tenant or flow.turns):
        s.edit(flow)
        flow.turns = tenants.turns_after(flow, priority, line, run.tenant)


def charge(s: State, run: Run, *, has_priorities: bool) -> None:
    """Move a run and its flow to the back of the rotation after a step started."""
    if s.meta.rules < FAIR_RULES:
        return
    flow = s.flows[run.name]
    if flow.runs == 1 and len(s.flows) == 1 and not has_priorities:
        return
    s.edit(run)
    s.edit(flow)
    run.served = flow.served = next_number(s)
    s.queue.served(run.name, run.no, run.served)
