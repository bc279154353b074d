"""Suspect runs: those that the old primary may have advanced in the log tail that a forced failover lost.

The tail is unbounded, so any `once` step of such a run may have run, even one that has no record yet. Marking steps at
the failover would miss later items, iterations, added nodes and retries. Instead, each becomes uncertain when it would
join the queue, which is also when the inputs of its check exist.
"""

from __future__ import annotations

from typing import Final

from graft.engine.graph import JOB
from graft.engine.records import Meta, Run, Scope, Step
from graft.engine.state import State
from graft.plan import ErrorRecord
from graft.statuses import NOT_UNDONE

MAY_HAVE_RUN: Final = ErrorRecord("failover", "the old primary may have started it")
PAUSED: Final = "paused by a forced failover; see `graft failover --resume`"
JOB_MAY_RUN: Final = "a job of the old primary may still be running, so the negative check does not count"
MAY_BE_UNDONE: Final = "by a forced failover: the old primary may have undone its steps"
FAILOVER_SHIFT: Final = 52  # a fencing token holds the number of forced failovers above this bit

RETAINED_PAUSE_RULES: Final = 9
"""The rules from which a flow that a forced failover paused stays paused when its schedules or triggers change."""


def is_suspect(s: State, run: Run) -> bool:
    """Return whether the old primary may have run more of `run` than the state shows."""
    return is_suspect_in(s.meta, run)


def is_suspect_in(meta: Meta, run: Run) -> bool:
    """Like `is_suspect`, for a reader that has no `State`."""
    if run.cleared == meta.failovers:
        return False
    return run.no < meta.suspect_below or run.may_repeat or 0 < run.scheduled_time <= meta.failover_at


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
    node = s.node_of(step)
    is_attempt = node.action.is_task and node.layer(s.level_of(step)) is None
    return is_attempt and (node.effect == "once" or node.undo is not None)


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
