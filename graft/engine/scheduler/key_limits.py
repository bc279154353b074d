"""The limits of concurrency keys. Each holder or waiter has its own, from its plan."""

from __future__ import annotations

from graft.engine.graph import BlockGraph
from graft.engine.records import NONE, Step, schedule_key
from graft.engine.scheduler.concurrency_keys import Owner
from graft.engine.state import State
from graft.plan import Concurrency
from graft.plan.pools import NO_LIMIT


def limit_of(s: State, key: str, owner: Owner) -> int:
    """Return a key's limit according to the owner's plan. A schedule's key has a limit of 1, except in a backfill."""
    run = owner[0]
    if key == s.runs[run].coalesce_key:
        return 1
    if key == schedule_key(s.runs[run].schedule, s.runs[run].backfill):
        return s.runs[run].backfill or 1
    policy = policy_of(s, key, owner)
    return NO_LIMIT if policy is None else policy.limit  # an upgrade removed the limit


def policy_of(s: State, key: str, owner: Owner) -> Concurrency | None:
    """Return the `concurrency` of the flow or the node whose key an owner needs."""
    run, scope, ordinal = owner
    policy = s.plans[s.runs[run].plan].plan.root.concurrency
    rate = s.runs[run].computed_rate
    if ordinal != NONE:
        step = s.steps[run, scope, ordinal]
        rate = step.computed_rate
        policy = s.node_of(step).concurrency
        if step.is_flow_key and key == step.concurrency_key:
            policy = called_flow(s, step).block.concurrency
    return policy and policy.with_rate(rate)


def called_flow(s: State, call: Step) -> BlockGraph:
    """Return the block of the sub-flow that an async flow calls."""
    template = s.template_of(call)
    block = s.node_of(call).action.opens()
    assert template is not None, f"{call} is not a call"
    assert block is not None, f"{call} calls no flow"
    return template[1].blocks[block]
