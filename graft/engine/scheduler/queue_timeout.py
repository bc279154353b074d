"""The `queue_timeout` limit on waiting for a slot.

It restarts each time a step is queued, and keeps running while the step is stranded. It shares `Step.due` with the
backoff, since a step never waits for both.

A step without one still gives up after its `timeout` while the only members for it cannot start worker hosts.
"""

from __future__ import annotations

from graft.engine import errors
from graft.engine.limits import step_timeout
from graft.engine.records import Step
from graft.engine.replay_rules import HOST_FAILURE_RULES, QUEUE_CAUSE_RULES
from graft.engine.scheduler import pools
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.plan.quantities import render_duration
from graft.reasons import parse_reason


def start(s: State, step: Step, elapsed_ms: int = 0) -> None:
    """Start the timeout of a newly queued step. It does not run while the step waits at the gate of its key."""
    limit = s.node_of(step).queue_timeout_ms
    if limit is not None and (step.has_turn or not step.gate_line):
        step.due = s.time_of(step.run) + max(min(limit, 1), limit - elapsed_ms)
        s.set_timer(step.due, step.run, step.scope, step.ordinal)


def follow_host_failure(s: State, step: Step) -> None:
    """Start or stop the timeout of a step that has just been stranded or requeued. Only a user may abandon an undo."""
    node = s.node_of(step)
    timeout_ms = step_timeout(s, step)
    if s.meta.rules < HOST_FAILURE_RULES or node.queue_timeout_ms is not None or timeout_ms is None:
        return
    s.edit(step)
    if not _awaits_hosts(step) or s.graph_of(s.scope_of(step)).role != "body":
        step.due = 0
    elif not step.due:
        step.due = s.time_of(step.run) + timeout_ms
        s.set_timer(step.due, step.run, step.scope, step.ordinal)


def _awaits_hosts(step: Step) -> bool:
    return parse_reason(step.reason).subkind == "hosts_fail"


def timeout_error(s: State, step: Step) -> ErrorRecord:
    """Return the error for an expired queue timeout. It is not retried, since the step would only wait again."""
    node = s.node_of(step)
    limit = step_timeout(s, step) if node.queue_timeout_ms is None else node.queue_timeout_ms
    assert limit is not None, f"{step} has no queue timeout"
    subject = f"attempt {step.attempt + 1} of {node.name}" if step.attempt or step.lost else node.name
    title = f"{subject} never began: {_describe_cause(s, step)} within {render_duration(limit)}"
    if _awaits_hosts(step):
        title += f"; {parse_reason(step.reason).detail}"
    return errors.step_error(s, step, "timeout", title)


def _describe_cause(s: State, step: Step) -> str:
    if s.meta.rules >= QUEUE_CAUSE_RULES and step.status == "queued":
        if step.concurrency_key and not step.holds_key:
            return "its concurrency key did not become free"
        if (pause := s.placement.pause_of(s.line_of(step).requirements)) is not None:
            return f"the paused queue {pause.queue} was not resumed"
        for name, count in s.line_of(step).uses:
            if not pools.has_capacity(s, name, count):
                return f"pool `{name.rpartition('/')[2]}` had no room for it"
    return "no member could take it"
