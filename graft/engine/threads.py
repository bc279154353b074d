"""Retries and undos that wait for an abandoned thread.

An app's worker cannot stop a thread. It reports a timeout or a cancellation anyway, so that the flow can react, and the
outcome names the thread by the marker of its attempt. That goes into `Step.threads`, from where the undos of the step
and of its enclosing sub-flows get it. A step with such markers is *held* whenever it would be queued, until the worker
reports their end (`ConfirmEnded`) or a user retries it.

A hold is a lease, which the member that has the worker renews (`RenewHolds`). The engine does not know workers, and a
closed stream does not show that one is dead, so a lost worker is simply one that has not reached any member in time.
A thread that nothing waits for costs no renewals.

A run with a `coalesce` key has the markers of all its steps in `Run.threads`, and its end is held in the same way.
Otherwise its successor would overlap the thread. Its root scope stays `finalising`, with the lease as its deadline.

The wait for a `once` attempt never expires: see `graft.engine.uncertainty`.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import AttemptId
from graft.engine.records import NONE, Run, Step, attempt_marker
from graft.engine.replay_rules import THREAD_RULES
from graft.engine.state import State
from graft.ids import StepKey
from graft.statuses import AWAITS_THREAD, FINAL, HOLDS_END

RENEWAL_MS: Final = 5000  # the interval between renewals


def record(s: State, step: Step, marker: int) -> None:
    """Record the thread that a settling attempt leaves behind, unless the report of its end has come first."""
    if s.meta.rules < THREAD_RULES or marker == step.returned_thread:
        return
    step.threads = (marker,)
    step.thread_grace_ms = _grace_ms(step)
    record_in_run(s, step, marker)
    parent = s.parent_of(s.scope_of(step))
    while parent is not None:
        node = s.node_of(parent)
        if node.kind == "flow" and node.undo is not None and node.layer(s.level_of(parent)) is None:
            s.edit(parent)
            parent.threads = (*parent.threads, marker)
            parent.thread_grace_ms = max(parent.thread_grace_ms, step.thread_grace_ms)
        parent = s.parent_of(s.scope_of(parent))


def _grace_ms(step: Step) -> int:
    # An attempt from before the cluster was upgraded has no grace period, but its renewals still need time to commit.
    return RENEWAL_MS if step.custody is None else max(RENEWAL_MS, step.custody.grace_ms)


def hold(s: State, step: Step) -> None:
    """Make a step wait instead of entering the queue."""
    s.move(step, "strand", AWAITS_THREAD)
    renew(s, (step.run, step.scope, step.ordinal))


def renew(s: State, key: StepKey) -> None:
    """Extend a hold, so that a worker which is cut off just before the next renewal still has its whole grace."""
    if key[2] == NONE:
        _renew_end(s, key[0])
        return
    step = s.steps.get(key)
    if step is not None and step.awaits_thread:
        s.edit(step)
        step.due = s.time_of(step.run) + RENEWAL_MS + step.thread_grace_ms
        s.set_timer(step.due, *key)


def note_early_end(s: State, attempt: AttemptId) -> None:
    """Remember the end of a thread if that has overtaken the outcome of its attempt."""
    step = s.steps.get((attempt.run, attempt.scope, attempt.ordinal))
    if s.meta.rules >= THREAD_RULES and step is not None and step.member and s.node_of(step).effect != "once":
        s.edit(step)
        step.returned_thread = attempt_marker(*attempt)


# The end of a run


def record_in_run(s: State, step: Step, marker: int) -> None:
    """Keep the run of a step from ending while a function may still be running, if it has a `coalesce` key."""
    run = s.run_of(step)
    if run.coalesce_key and marker not in run.threads:
        s.edit(run)
        run.threads = (*run.threads, marker)
        run.thread_grace_ms = max(run.thread_grace_ms, _grace_ms(step))


def forget_in_run(s: State, run: Run, marker: int) -> bool:
    """Remove a function that has returned from a run, and return whether that can end now."""
    if marker not in run.threads:
        return False
    was_holding = is_holding_end(s, run)
    s.edit(run)
    run.threads = tuple(thread for thread in run.threads if thread != marker)
    return was_holding and not run.threads


def hold_end(s: State, run: Run) -> None:
    """Make a run wait for its threads instead of ending."""
    root = s.scopes[run.no, 0]
    if root.status != "finalising":
        s.move_scope(root, "finalise")
    s.edit(root)
    root.remaining = 0
    if run.reason != HOLDS_END:
        s.edit(run)
        run.reason = HOLDS_END
        s.record_event(run.no, 0, NONE, run.status, run.reason, run.generation)
    _renew_end(s, run.no)


def is_holding_end(s: State, run: Run) -> bool:
    """Return whether only its threads keep a run from ending."""
    if not run.threads or run.status in FINAL:
        return False
    root = s.scopes[run.no, 0]
    return root.status == "finalising" and not (root.open or root.remaining)


def _renew_end(s: State, no: int) -> None:
    run = s.runs.get(no)
    if run is not None and is_holding_end(s, run):
        root = s.scopes[no, 0]
        s.edit(root)
        root.deadline = s.time_of(no) + RENEWAL_MS + run.thread_grace_ms
        s.set_timer(root.deadline, no, 0, NONE)
