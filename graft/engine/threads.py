"""Retries and undos that wait for an abandoned thread.

An app's worker cannot stop a thread. It reports a timeout or a cancellation anyway, so that the flow can react, and the
outcome names the thread by the marker of its attempt. That goes into `Step.threads`, from where the undos of the step
and of its enclosing sub-flows get it. A step with such markers is *held* whenever it would be queued, until the worker
reports their end (`ConfirmEnded`) or a user retries it.

A hold is a lease, which the member that has the worker renews (`RenewHolds`). The engine does not know workers, and a
closed stream does not show that one is dead, so a lost worker is simply one that has not reached any member in time.
A thread that nothing waits for costs no renewals.

The wait for a `once` attempt never expires: see `graft.engine.uncertainty`.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import AttemptId
from graft.engine.records import Step, attempt_marker
from graft.engine.state import State
from graft.ids import StepKey
from graft.statuses import AWAITS_THREAD

THREAD_RULES: Final = 11
"""The rules from which retries and undos wait for abandoned threads."""

RENEWAL_MS: Final = 5000  # the interval between renewals


def record(s: State, step: Step, marker: int) -> None:
    """Record the thread that a settling attempt leaves behind, unless the report of its end has come first."""
    if s.meta.rules < THREAD_RULES or marker == step.returned_thread:
        return
    step.threads = (marker,)
    # An attempt from before the cluster was upgraded has no grace period, but its renewals still need time to commit.
    step.thread_grace_ms = RENEWAL_MS if step.custody is None else max(RENEWAL_MS, step.custody.grace_ms)
    parent = s.parent_of(s.scope_of(step))
    while parent is not None:
        node = s.node_of(parent)
        if node.kind == "flow" and node.undo is not None and node.layer(s.level_of(parent)) is None:
            s.edit(parent)
            parent.threads = (*parent.threads, marker)
            parent.thread_grace_ms = max(parent.thread_grace_ms, step.thread_grace_ms)
        parent = s.parent_of(s.scope_of(parent))


def hold(s: State, step: Step) -> None:
    """Make a step wait instead of entering the queue."""
    s.move(step, "strand", AWAITS_THREAD)
    renew(s, (step.run, step.scope, step.ordinal))


def renew(s: State, key: StepKey) -> None:
    """Extend a hold, so that a worker which is cut off just before the next renewal still has its whole grace."""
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
