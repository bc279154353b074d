"""The effect of a forced failover on one run: at once if it is in memory, and otherwise when it wakes.

A failover cannot visit a backlog of any length, so it only adds a `Failover` to `Meta.backlog_failovers`. A shelved run
knows how many of those it has seen, and catches up with the others before any command can act on it. The result must
be that of an immediate visit. The pause therefore dates from the first failover that it has missed, and its timeouts
from the moment at which those in memory started again.

A run can wake in the middle of another run's section, so nothing here runs the agenda.

`graft.engine.driver.state.woken_runs` shows readers the same result in advance. Change the two together.
"""

from __future__ import annotations

from graft.engine import steps, suspects
from graft.engine.limits import step_timeout
from graft.engine.operations import key_choice, pause_start
from graft.engine.records import Failover, Run, Step
from graft.engine.state import State
from graft.statuses import FINAL, MANUAL, MAY_BE_UNDONE


def catch_up(s: State, run: Run) -> None:
    """Apply the forced failovers that a run has missed while it was shelved. It must be journaled."""
    missed = s.meta.backlog_failovers[run.seen_failovers :]
    run.seen_failovers = 0
    if not missed:
        return
    suspect_run(s, run, missed[-1].stopped_wall, len(missed))
    root = s.scopes[run.no, 0]
    # The only pause with which a run is shelved is this one.
    if suspects.is_suspect(s, run) and not run.paused and suspects.is_saga(run, root, s.graph_of(root)):
        pause_start.pause(s, run, MANUAL, MANUAL, missed[0].clock, MAY_BE_UNDONE)
        run.paused_at = missed[0].now
    for step in s.steps_of_run(run.no):
        if step.awaits_answer:
            _restart_timeout(s, step, missed[-1])
    key_choice.require(s, run)


def _restart_timeout(s: State, step: Step, failover: Failover) -> None:
    s.edit(step)
    step.wake = suspects.restarted_timeout(s.run_of(step), failover, step_timeout(s, step))
    if step.wake:
        s.set_wake(step.wake, *steps.key_of(step))


def suspect_run(s: State, run: Run, stopped_wall: int, failovers: int = 1) -> list[Step]:
    """Fence a run's unfinished steps, doubt those that may have run, and return them all."""
    if suspects.is_delayed_beyond(run, stopped_wall):
        s.edit(run)
        run.cleared = s.meta.failovers
    live = [step for step in s.steps_of_run(run.no) if step.status not in FINAL]
    for step in live:
        s.edit(step)
        step.token += failovers << suspects.FAILOVER_SHIFT
        step.custody = None  # The lost history may have replaced the attempt.
        step.awaits_claim = False  # The claim may be in the lost history.
        if suspects.may_have_run(s, step):
            if step.job and s.node_of(step).effect == "once":
                job = s.jobs[step.job]
                s.edit(job)
                job.is_staged = True  # a job that cannot be found must not be submitted again
            if step.status == "queued" or s.is_stranded(step):
                steps.hold_suspect(s, step)
            elif step.attempt:
                step.may_have_effect = True
    return live
