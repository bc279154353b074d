"""The pools and concurrency keys under which functions really run, whatever the engine believes."""

from __future__ import annotations

from collections.abc import Collection

from attrs import frozen

from graft.engine import StartAttempt
from graft.engine.scheduler.concurrency import ancestors
from graft.engine.scheduler.concurrency_keys import Owner, run_owner
from graft.engine.scheduler.key_limits import limit_of
from graft.engine.state import State
from graft.engine.steps import key_of


@frozen
class Hold:
    """Units of a pool or a key. The functions inside a run or a step that holds a key have the same `owner`."""

    resource: str
    owner: StartAttempt | Owner
    units: int
    limit: int


def holds_of(state: State, attempt: StartAttempt) -> list[Hold]:
    """Return what a new attempt relies on, with the limits under which it was admitted."""
    step = state.steps[attempt.key]
    run = state.run_of(step)
    limits = {name: pool.limit for name, pool in state.pools.items()}
    limits |= {shared.pool: shared.limit for shared in run.shared_pools}
    holds = [Hold(f"the pool {name}", attempt, units, limits.get(name, 0)) for name, units in state.line_of(step).uses]

    keys = {run_owner(run.no): run.keys, attempt.key: step.keys}
    # A step that adds others passes its key on to them.
    keys |= {key_of(outer): outer.keys for outer in ancestors(state, step) if not state.node_of(outer).expands}
    for owner, names in keys.items():
        holder = attempt if owner == attempt.key else owner
        holds += [Hold(f"the key {name}", holder, 1, limit_of(state, name, owner)) for name in names]
    return holds


def check_holders(new: Collection[Hold], existing: Collection[Hold]) -> None:
    """Check that the holds of a new attempt exceed no limit."""
    for hold in new:
        holders = {other.owner: other for other in (*existing, hold) if other.resource == hold.resource}.values()
        # Holders may declare different limits, and any of them may have been the last to acquire a key.
        limit = max(other.limit for other in holders)
        used = sum(other.units for other in holders)
        assert not hold.limit or used <= limit, f"{hold.resource} has too many holders: {list(holders)}"
