"""Concurrency keys, which limit the runs or steps that share a key and queue the rest in FIFO order.

A key belongs to a flow or a node, and is held until the run or step finishes, including during backoff. For runs, see
also `graft.engine.scheduler.admission`, and for rates `graft.engine.scheduler.gates`.

A flow's key is shared by its runs and by the calls that async flows make to it. A call whose node has a key too
acquires that one first, so that the `when_full` of the call applies before that of the flow. A call inside a run or a
call that holds the flow's key does not acquire it, since it would wait for its own caller.

A released key passes to the next waiter in the same log entry but in a separate section, so that an exception in one
run cannot roll back another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from graft.engine import batches, errors, steps
from graft.engine.backlog import moves
from graft.engine.commands import Decision
from graft.engine.graph import is_task, needs_decision
from graft.engine.records import NONE, Run, Step
from graft.engine.replay_rules import GATE_RULES, KEY_HANDOVER_RULES, NAMED_REPLACEMENT_RULES
from graft.engine.scheduler import gates, rate_grants
from graft.engine.scheduler.concurrency_keys import Owner, flow_key, gate_of
from graft.engine.scheduler.key_limits import called_flow, limit_of, policy_of
from graft.engine.state import State
from graft.plan import Concurrency
from graft.statuses import KEY_WAIT, SUPERSEDED

PROCEED: Final = "proceed"
WAIT: Final = "wait"


def check_key(s: State, key: str, policy: Concurrency, schedule: str = "") -> str:
    """Return `PROCEED`, `WAIT` or a rejection reason for a new request for `key`.

    A rate alone only delays the run of a `schedule`. The runs of a backfill or a catch-up follow each other at once, so
    it would reject all but the first.
    """
    at_gate = gates.count_ahead(s, key, policy.rate)
    if at_gate is None and _is_free(s, key, policy):
        return PROCEED
    if schedule and policy.rate is not None and s.keys.held(key) + s.keys.count_waiting(key) < policy.limit:
        return WAIT
    if policy.when_full == "reject":
        return f"{describe_obstacle(s, key, policy)}, and nothing may wait for it"
    waiting = s.keys.count_waiting(key) + (at_gate or 0)
    if policy.when_full == "queue" and policy.max_queue is not None and waiting >= policy.max_queue:
        return f"{describe_obstacle(s, key, policy)}, and {waiting} wait for it already"
    return WAIT


def _is_free(s: State, key: str, policy: Concurrency) -> bool:
    """Return whether a newcomer can hold a key at once. It may still have to wait at the gate."""
    return not s.keys.count_waiting(key) and s.keys.held(key) < policy.limit and rate_grants.admits_newcomer(s, key)


def describe_obstacle(s: State, key: str, policy: Concurrency) -> str:
    """Describe the holders of a key, or its rate if only that is in the way."""
    if policy.rate is not None and s.meta.rules >= GATE_RULES and s.keys.held(key) < policy.limit:
        return gates.describe(key, policy.rate)
    return describe_holders(s, key)


def describe_holders(s: State, key: str) -> str:
    if (grants := rate_grants.sole_obstacle(s, key)) is not None:
        return gates.describe(key, (grants.count, grants.per_ms))
    runs = sorted({owner[0] for owner in s.keys.all_holders(key)})
    more = f" and {len(runs) - 1} more" if len(runs) > 1 else ""
    first = s.unfinished_run(runs[0]) if runs else None
    return f"run {first.id}{more} has the key `{key}`" if first else f"others wait for the key `{key}`"


def superseded(s: State, key: str, policy: Concurrency) -> list[Run | Step]:
    """Return the holders, then waiters, to cancel for a newcomer, oldest first, ignoring those that are stopping."""
    if policy.when_full != "cancel_running":
        return []
    moves.wake_key_owners(s, key)
    holders = [record_of(s, owner) for owner in sorted(s.keys.holders.get(key, ()))]
    active = [holder for holder in holders if holder.status != "cancelling"]
    if any(isinstance(holder, Step) and holder.is_flow_key and holder.concurrency_key == key for holder in active):
        # An old run may have made its call only just now.
        active.sort(key=lambda holder: holder.started_wall)
    active += [record_of(s, owner) for owner in s.keys.waiting(key)]
    return active[: max(0, len(active) + 1 - policy.limit)]


def record_of(s: State, owner: Owner) -> Run | Step:
    """Return the run or the step that holds or awaits a key."""
    return s.runs[owner[0]] if owner[2] == NONE else s.steps[owner]


def replaced_by(s: State, run: int) -> str:
    """Return the cancellation reason for owners superseded by `run`."""
    suffix = f" (run {s.runs[run].id})" if s.meta.rules >= NAMED_REPLACEMENT_RULES else ""
    return f"{SUPERSEDED}{suffix}: `cancel_running`"


def next_owner(s: State) -> Owner | None:
    """Return a waiter that can acquire a released key, if any."""
    for key in sorted(s.keys.freed):  # the set and its order differ after a restart
        if (owner := _admissible(s, key)) is not None:
            return owner
        del s.keys.freed[key]
    return None


def _admissible(s: State, key: str) -> Owner | None:
    """Return the first waiter of a key, in memory or shelved, if it can acquire the key now."""
    if gate_of(key):
        return None  # See `gates.next_owner`.
    if (shelved := s.keys.shelved_head(key)) is not None:
        owner, limit = shelved
    elif s.keys.queue.has_line(key):
        _, owner = s.keys.queue.head(key)
        limit = limit_of(s, key, owner)
    else:
        return None
    return owner if s.keys.held(key) < limit and rate_grants.is_open(s, key) else None


def defer_admissions(s: State) -> None:
    """Leave the free keys to a later entry. Their first waiters wake, so that a restarted member finds them too.

    A waiter that has missed a forced failover may pause as it wakes, and so may the next. Such keys are stored.
    """
    for key in sorted(s.keys.freed) if s.lanes else ():
        if (owner := _admissible(s, key)) is not None:
            moves.wake(s, owner[0])
    if s.meta.backlog_failovers:
        s.meta.free_keys = tuple(key for key in sorted(s.keys.freed) if _admissible(s, key) is not None)
    batches.defer(s)


# Steps


def acquire(s: State, item: tuple[Step, Decision | None]) -> None:
    """Acquire a step's key and proceed, or else queue or fail the step."""
    step, decision = item
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    policy = s.node_of(step).concurrency
    assert policy is not None
    _release_from_ancestors(s, step)
    _request(s, step, policy, decision)


def acquire_flow_key(s: State, item: tuple[Step, Decision]) -> None:
    """Acquire the key of the flow that a step calls and open its scope, or else queue or fail the step."""
    step, decision = item
    if step.status != "ready":
        return  # cancelled by something earlier on the agenda
    flow = called_flow(s, step)
    assert flow.block.concurrency is not None, f"{step} calls a flow without a key"
    assert decision.flow_key is not None, f"the key of {step} was not evaluated"
    own_key, rate = flow.block.concurrency.split_key(decision.flow_key)
    key = flow_key(flow.path[0], own_key)
    if is_held_by_caller(s, step, key):
        s.agenda.append((steps.OPEN, item))
        return
    s.edit(step)
    step.node_key = step.concurrency_key
    step.concurrency_key = key
    step.computed_rate = rate
    step.is_flow_key = True
    step.holds_key = False
    _request(s, step, flow.block.concurrency, decision)


def is_held_by_caller(s: State, step: Step, key: str) -> bool:
    """Return whether a flow's key belongs to the run of a step, or to a call that encloses it."""
    return s.run_of(step).concurrency_key == key or any(outer.concurrency_key == key for outer in ancestors(s, step))


def ancestors(s: State, step: Step) -> Iterator[Step]:
    """Yield the steps whose scopes enclose a step, from the innermost outwards."""
    ancestor = s.parent_of(s.scope_of(step))
    while ancestor is not None:
        yield ancestor
        ancestor = s.parent_of(s.scope_of(ancestor))


def _request(s: State, step: Step, policy: Concurrency, decision: Decision | None) -> None:
    """Apply a policy to a step that needs its `concurrency_key`."""
    policy = policy.with_rate(step.computed_rate)
    run = s.run_of(step)
    is_whole_run = s.plans[run.plan].plan.root.is_task and s.meta.rules >= GATE_RULES
    verdict = check_key(s, step.concurrency_key, policy, run.schedule if is_whole_run else "")
    if verdict not in (PROCEED, WAIT):
        step.concurrency_key = ""
        steps.finish(s, step, "failed", verdict[:200], error=errors.step_error(s, step, "rejected", verdict))
        return
    gates.follow_rate(s, step)
    if _is_free(s, step.concurrency_key, policy):
        s.edit(step)
        step.holds_key = True
        s.keys.hold(step.concurrency_key, steps.key_of(step))
        if _pass_gate_or_queue(s, step):
            steps.launch(s, step, s.node_of(step), decision)
        _record_grant(s, step)
        return
    reason = replaced_by(s, step.run)
    for other in superseded(s, step.concurrency_key, policy):
        if isinstance(other, Step):
            s.agenda.append((steps.CANCEL, (other, reason)))
        else:
            # `graft.engine.scheduler.admission.sections` cancels it.
            s.superseded_runs.append((other, reason))
    steps.enqueue(s, step, KEY_WAIT)


def _release_from_ancestors(s: State, step: Step) -> None:
    """Release the key from the ancestor that added this step, to avoid a deadlock."""
    if s.meta.rules < KEY_HANDOVER_RULES:
        return
    for ancestor in ancestors(s, step):
        if ancestor.holds_key and ancestor.concurrency_key == step.concurrency_key:
            s.edit(ancestor)
            s.keys.leave(ancestor.concurrency_key, steps.key_of(ancestor))
            ancestor.concurrency_key, ancestor.holds_key = "", False
        elif ancestor.node_key == step.concurrency_key:
            s.edit(ancestor)
            s.keys.leave(ancestor.node_key, steps.key_of(ancestor))
            ancestor.node_key = ""


def admit(s: State, step: Step) -> None:
    """Grant a waiting step its key."""
    key = steps.key_of(step)
    s.keys.leave(step.concurrency_key, key)
    s.keys.hold(step.concurrency_key, key)
    s.move(step, "admit")
    step.holds_key = True
    step.due = 0
    if _pass_gate_or_queue(s, step):
        _continue(s, step)
    _record_grant(s, step)


def _pass_gate_or_queue(s: State, step: Step) -> bool:
    """Return whether the new holder of a key can continue. A task always can, since its attempts pass the gate."""
    if is_task(s.node_of(step)):
        return True
    if not gates.may_begin(s, step):
        steps.enqueue(s, step, KEY_WAIT)
        return False
    gates.begin(s, step)
    return True


def admit_at_gate(s: State, step: Step) -> None:
    """Advance the first step of a line at an open gate."""
    if is_task(s.node_of(step)):
        gates.take_turn(s, step)
        return
    gates.begin(s, step)
    s.move(step, "admit")
    _continue(s, step)


def _continue(s: State, step: Step) -> None:
    node = s.node_of(step)
    if is_task(node) or not needs_decision(node, s.level_of(step)):
        steps.launch(s, step, node, None)
    else:
        s.effects.append(steps.decide(s, step))  # the first decision was not stored


def _record_grant(s: State, step: Step) -> None:
    """Count a step that has just acquired its key against the key's rate, under the rules before gates."""
    key = step.concurrency_key
    owner = steps.key_of(step)
    rate_grants.record_grant(s, key, owner, policy_of(s, key, owner), awaits_attempt=step.status == "queued")


def reserve_keys(s: State, step: Step, reserved: Counter[str]) -> bool:
    """Add the keys of a finished step to those `reserved` for a retry to reopen. Return False if one is not free."""
    if any(s.keys.held(key) + reserved[key] >= limit_of(s, key, steps.key_of(step)) for key in step.keys):
        return False
    reserved.update(step.keys)
    return True
