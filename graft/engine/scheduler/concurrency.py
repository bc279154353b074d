"""Concurrency keys, which limit the runs or steps that share a key and queue the rest in FIFO order.

A key belongs to a flow or a node, and is held until the run or step finishes, including during backoff. For runs, see
also `graft.engine.scheduler.admission`.

A released key passes to the next waiter in the same log entry but in a separate section, so that an exception in one
run cannot roll back another.
"""

from __future__ import annotations

from typing import Final

from graft.engine import errors, steps
from graft.engine.commands import Decision
from graft.engine.graph import is_task, needs_decision
from graft.engine.records import NONE, Step, schedule_key
from graft.engine.scheduler.concurrency_keys import Owner
from graft.engine.state import State
from graft.plan import Concurrency

PROCEED: Final = "proceed"
WAIT: Final = "wait"
UNLIMITED: Final = 1 << 32


def check_key(s: State, key: str, policy: Concurrency) -> str:
    """Return `PROCEED`, `WAIT` or a rejection reason for a new request for `key`."""
    waiting = len(s.keys.queue.waiting(key))
    if not waiting and s.keys.held(key) < policy.limit:
        return PROCEED
    if policy.when_full == "reject":
        return f"{describe_holders(s, key)}, and nothing may wait for it"
    if policy.when_full == "queue" and policy.max_queue is not None and waiting >= policy.max_queue:
        return f"{describe_holders(s, key)}, and {waiting} wait for it already"
    return WAIT


def describe_holders(s: State, key: str) -> str:
    """Describe the holders of a key."""
    runs = sorted({owner[0] for owner in s.keys.holders.get(key, ())})
    more = f" and {len(runs) - 1} more" if len(runs) > 1 else ""
    return f"run {s.runs[runs[0]].id}{more} has the key `{key}`" if runs else f"others wait for the key `{key}`"


def superseded(s: State, key: str, policy: Concurrency, stopping: frozenset[Owner]) -> list[Owner]:
    """Return the holders, then waiters, to cancel for a newcomer, oldest first, ignoring those already `stopping`."""
    if policy.when_full != "cancel_running":
        return []
    active = [*sorted(owner for owner in s.keys.holders.get(key, ()) if owner not in stopping), *s.keys.waiting(key)]
    return active[: max(0, len(active) + 1 - policy.limit)]


def replaced_by(s: State, run: int) -> str:
    """Return the cancellation reason for owners superseded by `run`."""
    suffix = f" (run {s.runs[run].id})" if s.meta.rules >= 7 else ""
    return f"a later one took its place{suffix}: `cancel_running`"


def limit_of(s: State, key: str, owner: Owner) -> int:
    """Return a key's limit according to the owner's plan. A schedule's key has a limit of 1, except in a backfill."""
    run, scope, ordinal = owner
    if key == schedule_key(s.runs[run].schedule, s.runs[run].backfill):
        return s.runs[run].backfill or 1
    policy = s.plans[s.runs[run].plan].plan.root.concurrency
    if ordinal != NONE:
        policy = s.node_of(s.steps[run, scope, ordinal]).concurrency
    return UNLIMITED if policy is None else policy.limit  # an upgrade removed the limit


def next_owner(s: State) -> Owner | None:
    """Return a waiter that can acquire a released key, if any."""
    for key in sorted(s.keys.freed):  # the set and its order differ after a restart
        if s.keys.queue.has_line(key):
            _, owner = s.keys.queue.head(key)
            if s.keys.held(key) < limit_of(s, key, owner):
                return owner
        del s.keys.freed[key]
    return None


# Steps


def acquire(s: State, item: tuple[Step, Decision | None]) -> None:
    """Acquire a step's key and proceed, or else queue or fail the step."""
    step, decision = item
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    policy = s.node_of(step).concurrency
    assert policy is not None
    key = steps.key_of(step)
    _release_from_ancestors(s, step)
    verdict = check_key(s, step.concurrency_key, policy)
    if verdict == PROCEED:
        s.edit(step)
        step.holds_key = True
        s.keys.hold(step.concurrency_key, key)
        steps.launch(s, step, s.node_of(step), decision)
        return
    if verdict != WAIT:
        step.concurrency_key = ""
        steps.finish(s, step, "failed", verdict[:200], error=errors.step_error(s, step, "rejected", verdict))
        return
    stopping = frozenset(
        owner for owner in s.keys.holders.get(step.concurrency_key, ()) if s.steps[owner].status == "cancelling"
    )
    for owner in superseded(s, step.concurrency_key, policy, stopping):
        s.agenda.append((steps.CANCEL, (s.steps[owner], replaced_by(s, step.run))))
    steps.enqueue(s, step, "waits for its turn")


def _release_from_ancestors(s: State, step: Step) -> None:
    """Release the key from the ancestor that added this step, to avoid a deadlock."""
    if s.meta.rules < 5:
        return
    ancestor = s.parent_of(s.scope_of(step))
    while ancestor is not None:
        if ancestor.holds_key and ancestor.concurrency_key == step.concurrency_key:
            s.edit(ancestor)
            s.keys.leave(ancestor.concurrency_key, steps.key_of(ancestor))
            ancestor.concurrency_key, ancestor.holds_key = "", False
        ancestor = s.parent_of(s.scope_of(ancestor))


def admit(s: State, step: Step) -> None:
    """Grant a waiting step its key."""
    key = steps.key_of(step)
    s.keys.leave(step.concurrency_key, key)
    s.keys.hold(step.concurrency_key, key)
    s.move(step, "admit")
    step.holds_key, step.due = True, 0
    node = s.node_of(step)
    if is_task(node) or not needs_decision(node, s.level_of(step)):
        steps.launch(s, step, node, None)
    else:
        s.effects.append(steps.decide(s, step))  # the first decision was not stored
