"""The waits of a run that does nothing else."""

from __future__ import annotations

from typing import Final, NamedTuple

from graft.engine import suspects
from graft.engine.graph import Uses
from graft.engine.limits import step_timeout
from graft.engine.records import NONE, Run, Scope, Step
from graft.engine.replay_rules import REVIEW_LANE_RULES
from graft.engine.state import State
from graft.plan.calls import is_function
from graft.reasons import parse_reason
from graft.statuses import MAY_BE_UNDONE

_OPEN: Final = ("running", "cancelling")


class Line(NamedTuple):
    """One thing to wait for. With a flow and a release, it identifies a `Lane`, which has the same fields."""

    kind: str
    is_function: bool = False
    uses: Uses = ()
    queue: str = ""


class Waits(NamedTuple):
    """The unfinished parts of a run that only waits."""

    # The highest priority of its steps in each line.
    lines: dict[Line, int]
    scopes: list[Scope]
    steps: list[Step]

    @property
    def weight(self) -> int:
        """An estimate of the rows that moving the run reads or writes."""
        return len(self.steps) + sum(scope.history.length for scope in self.scopes if scope.history is not None)

    def engine_timers(self) -> list[int]:
        times = [scope.deadline for scope in self.scopes]
        times += [time for step in self.steps for time in (step.due, step.deadline)]
        return [time for time in times if time]


def waits_of(s: State, run: Run) -> Waits | None:
    """Return what a run in memory waits for, or None if it must stay there.

    That is the case while it works, during its undos and `finally` nodes, and while it needs an operator, who finds it
    through the inbox. The exception is the review of a forced failover, which can concern a whole backlog.
    """
    if run.status not in ("queued", *_OPEN) or run.running_steps or not s.release_name(run):
        return None
    if not run.paused:
        return _find_waits(s, run)
    # A run that waits for a review can be shelved. Otherwise a backlog would fill the memory after all, as the leader
    # wakes its runs and each makes room for the next.
    if run.pause_note != MAY_BE_UNDONE or s.meta.rules < REVIEW_LANE_RULES:
        return None
    waits = _find_waits(s, run)
    if waits is None:
        return None
    # A paused run is in no queue, but it still hears from the runs that it awaits.
    lines = [line for line in waits.lines if line.kind in ("run", "doubt")]
    return waits._replace(lines=dict.fromkeys([*lines, Line("paused")], 0))


def _find_waits(s: State, run: Run) -> Waits | None:
    waits = Waits({}, [s.scopes[run.no, 0]], [])
    if run.status == "queued":
        if run.schedule and not run.backfill:
            return None  # The metrics find overdue runs in memory.
        waits.lines[Line("delay" if run.due_wall else "key")] = 0
        return waits
    for scope in waits.scopes:
        if scope.status not in _OPEN or scope.parking is not None or scope.of != NONE:
            return None
        for step in s.live_children(scope):
            waits.steps.append(step)
            if (step.status in _OPEN or _awaits_review(s, step)) and s.is_open(step):
                waits.scopes.append(s.scopes[run.no, step.child])
            elif (line := line_of(s, step)) is not None:
                waits.lines[line] = max(step.priority, waits.lines.get(line, step.priority))
            elif not (step.is_suspended or (step.status == "pending" and step.peer is None)):
                return None
    return waits if waits.lines else None


def _awaits_review(s: State, step: Step) -> bool:
    return suspects.is_held(step) and s.meta.rules >= REVIEW_LANE_RULES


def line_of(s: State, step: Step) -> Line | None:
    """Return what a step waits for, if a shelved run can wait for that."""
    if _awaits_review(s, step):
        return Line("doubt")
    if step.status == "queued" and step.waits_for:
        return Line("key")
    if step.status == "queued" or s.is_stranded(step):
        node = s.node_of(step)
        return Line("slot", is_function(node), s.line_of(step).uses, s.queue_of(step, node))
    if step.status == "backing_off":
        return Line("retry")
    if step.awaits_thread:
        return None  # Members renew the holds that they find in memory.
    if step.awaits_peer:
        return Line("run")
    if step.awaits_answer:
        # A registration restarts the timeouts that a forced failover has suspended, but only those in memory.
        is_suspended = not step.wake and not s.run_of(step).paused and step_timeout(s, step) is not None
        return Line("message") if parse_reason(step.reason).kind == "signal" and not is_suspended else None
    return Line("timer") if step.status == "waiting" and step.is_timed else None
