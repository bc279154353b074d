"""Suspect runs: those that the old primary may have advanced in the log tail that a forced failover lost.

The tail is unbounded, so any `once` step of such a run may have run, even one that has no record yet. Marking steps at
the failover would miss later items, iterations, added nodes and retries. Instead, each becomes uncertain when it would
join the queue, which is also when the inputs of its check exist.
"""

from __future__ import annotations

from typing import Final

from graft.engine.graph import JOB, BlockGraph
from graft.engine.records import Failover, Meta, Run, Scope, Step
from graft.engine.replay_rules import RETAINED_PAUSE_RULES
from graft.engine.state import State
from graft.plan import ErrorRecord, Node
from graft.statuses import MAY_BE_UNDONE, NOT_UNDONE

MAY_HAVE_RUN: Final = ErrorRecord("failover", "the old primary may have started it")
PAUSED: Final = "paused by a forced failover; see `graft failover --resume`"
JOB_MAY_RUN: Final = "a job of the old primary may still be running, so the negative check does not count"
FAILOVER_SHIFT: Final = 52  # a fencing token holds the number of forced failovers above this bit


def is_suspect(s: State, run: Run) -> bool:
    """Return whether the old primary may have run more of `run` than the state shows."""
    return is_suspect_in(s.meta, run)


def is_suspect_in(meta: Meta, run: Run) -> bool:
    """Like `is_suspect`, for a reader that has no `State`."""
    if run.cleared == meta.failovers:
        return False
    if (missed := missed_failovers(meta, run)) and is_delayed_beyond(run, missed[-1].stopped_wall):
        return False
    return run.no < meta.suspect_below or run.may_repeat or 0 < run.scheduled_time <= meta.failover_at


def missed_failovers(meta: Meta, run: Run) -> tuple[Failover, ...]:
    """Return the forced failovers that a run has yet to catch up with, because it is shelved."""
    return () if run.shelved is None else meta.backlog_failovers[run.seen_failovers :]


def is_delayed_beyond(run: Run, stopped_wall: int) -> bool:
    """Return whether a run's start delay ends after the old cluster stopped, so that it cannot have begun there.

    Earlier clusters stopped earlier still. But one of them may have had a copy of the run with another due time.
    """
    return 0 < stopped_wall < run.due_wall and not run.may_repeat


def is_saga(run: Run, root: Scope, graph: BlockGraph) -> bool:
    """Return whether a run could succeed although its steps were undone (`graft.engine.operations.review`)."""
    # In a plan, an async flow that has not started and an async sub-flow count as undoable.
    return run.status in ("queued", "running") and (root.history is not None or bool(graph.undoable))


def restarted_timeout(run: Run, failover: Failover, limit: int | None) -> int:
    """Return the wall time at which a wait expires after a failover that its run has missed, or 0 if it does not."""
    if limit is None or run.paused or not failover.restarted_wall:
        return 0
    return failover.restarted_wall + limit


def retain_pause(s: State, flow: str) -> str:
    """Return the pause with which a flow's new schedules and triggers start, or "". Call it before changing them.

    The flow is remembered until `ResumeFirings`, since the change may remove every record that carries the pause.
    """
    meta = s.meta
    if meta.rules < RETAINED_PAUSE_RULES or not meta.failovers:
        return ""
    if flow not in meta.paused_flows and (
        any(schedule.flow == flow and schedule.paused == PAUSED for schedule in s.schedules.values())
        or any(trigger.flow == flow and trigger.problem == PAUSED for trigger in s.triggers.values())
    ):
        s.edit(meta)
        meta.paused_flows = (*meta.paused_flows, flow)
    return PAUSED if flow in meta.paused_flows else ""


def may_have_run(s: State, step: Step) -> bool:
    """Return whether a step is a task with a lasting effect that the old primary may have started."""
    if step.cleared == s.meta.failovers or not is_suspect(s, s.run_of(step)):
        return False
    return has_lasting_effect(s.node_of(step), s.level_of(step))


def has_lasting_effect(node: Node, level: int) -> bool:
    """Return whether a step at this level of a node is a task that is `once` or has an undo."""
    is_attempt = node.action.is_task and node.layer(level) is None
    return is_attempt and (node.effect == "once" or node.undo is not None)


def is_held(step: Step) -> bool:
    """Return whether a step is uncertain only because of a forced failover, and is not known to have started."""
    return step.status == "uncertain" and step.error == MAY_HAVE_RUN


def may_have_job(s: State, step: Step) -> bool:
    """Return whether the old primary may have submitted an external job for a step. Jobs outlive their members."""
    return may_have_run(s, step) and s.line_of(step).requirements.kind[0] == JOB


def awaits_review(s: State, scope: Scope) -> bool:
    """Return whether this is the root of a paused saga, which an answer or a job must not complete."""
    return scope.no == 0 and s.run_of(scope).pause_note == MAY_BE_UNDONE


def final_reason(s: State, run: Run, outcome: str, reason: str) -> str:
    """Return the reason of a finishing run, with a warning if its compensation may be incomplete.

    A step that was never reached cannot be checked or undone, because its inputs do not exist.
    """
    if outcome == "succeeded" or not is_suspect(s, run):
        return reason
    blocks = s.plans[run.plan].blocks
    has_effects = any(block.undoable or any(node.effect == "once" for node in block.nodes) for block in blocks)
    return "; ".join(filter(None, (reason, NOT_UNDONE))) if has_effects else reason
