"""Resource pools with concurrency limits and rate limits.

Usage is derived from the running attempts, so it cannot leak. Only the token bucket is stored. It starts full, holds
one second's worth of tokens (at least one), and is refilled lazily, without log entries. A timer wakes the steps that
lack only tokens.
"""

from __future__ import annotations

from collections.abc import Iterable

from graft.engine.graph import PlanGraph, Uses, pool_name
from graft.engine.records import Pool
from graft.engine.scheduler.pool_ledger import PoolLedger, debt, wait_ms
from graft.engine.scheduler.run_limits import run_pool
from graft.engine.scheduler.type_limits import default_pool, has_type_pools
from graft.engine.state import State
from graft.ids import StepKey
from graft.namespaces import unqualified
from graft.plan import DeclaredPool
from graft.plan.pools import CLUSTER_PREFIX, SHARED_PREFIX, has_prefix


def find_pool(s: State, name: str) -> Pool | None:
    return s.pools.get(name) or default_pool(s.pools, name) or run_pool(name)


def has_capacity(s: State, name: str, count: int) -> bool:
    """Return whether `count` units are available now. An undeclared pool is unlimited."""
    pool = find_pool(s, name)
    if pool is None:
        return True
    return s.pool_ledger.is_within_limit(pool, count) and not wait_ms(pool, count, s.meta.now)


def take(s: State, uses: Uses, key: StepKey) -> None:
    s.pool_ledger.take(uses, key)
    for name, count in uses:
        s.queue.pool_changed(name)
        pool = s.pools.get(name)
        if pool is not None and pool.count:
            s.edit(pool)
            pool.debt, pool.at = debt(pool, s.meta.now) + count * pool.per_ms, s.meta.now


def release(s: State, uses: Uses, key: StepKey) -> None:
    s.pool_ledger.release(uses, key)
    for name, _ in uses:
        s.queue.pool_changed(name)


def update_availability(s: State) -> None:
    """Update the queue with the availability of pools that changed or are waiting for tokens."""
    for name in list(s.queue.changed):
        lacks_tokens = False
        for count in s.queue.claims[name]:
            is_short = not has_capacity(s, name, count)
            s.queue.set_short(name, count, is_short)
            lacks_tokens |= is_short and name in s.pools and s.pools[name].count > 0
        if not lacks_tokens:
            del s.queue.changed[name]


# Declarations


def declared(graph: PlanGraph) -> dict[str, DeclaredPool]:
    """Return the pools of a plan and its sub-flows, by full name. For shared ones, see `shared_pools.declared`."""
    return {
        pool_name(block.path[0], pool.name): pool
        for block in graph.blocks
        for pool in block.block.resources
        if not pool.is_shared
    }


def declare(s: State, pools: Iterable[tuple[str, DeclaredPool]]) -> None:
    """Create or update pools. Units in use stay held, even beyond a new limit."""
    for name, desired in pools:
        pool = s.pools.get(name)
        if pool is None:
            pool = Pool(name=name, at=s.meta.now)
            s.add(pool)
        elif is_as_declared(pool, desired):
            continue
        s.edit(pool)
        s.queue.pool_changed(name)
        missing = debt(pool, s.meta.now)
        pool.debt = -(-missing * desired.per_ms // pool.per_ms) if missing and desired.count else 0
        pool.at = s.meta.now
        pool.limit, pool.count, pool.per_ms = desired.limit, desired.count, desired.per_ms


def is_as_declared(pool: Pool | None, desired: DeclaredPool) -> bool:
    return pool is not None and (pool.limit, pool.count, pool.per_ms) == (desired.limit, desired.count, desired.per_ms)


def is_cluster_pool(name: str) -> bool:
    """Return whether a pool is cluster-wide."""
    return has_prefix(name, CLUSTER_PREFIX)


def is_shared_in_use(s: State, name: str) -> bool:
    """Return whether a pool is shared, and an unfinished run declares it or its rate limit has yet to recover."""
    if not has_prefix(unqualified(name), SHARED_PREFIX):
        return False
    return name in s.pool_declarations.runs or bool(s.pools[name].shelved) or debt(s.pools[name], s.meta.now) > 0


def cluster_pools_match(s: State, pools: Iterable[DeclaredPool]) -> bool:
    """Return whether `pools` matches the current cluster-wide pools."""
    desired = {CLUSTER_PREFIX + pool.name: pool for pool in pools}
    return desired.keys() == {name for name in s.pools if is_cluster_pool(name)} and all(
        is_as_declared(s.pools[name], pool) for name, pool in desired.items()
    )


def declare_cluster_pools(s: State, pools: Iterable[DeclaredPool]) -> None:
    """Replace the cluster-wide pools."""
    desired = {CLUSTER_PREFIX + pool.name: pool for pool in pools}
    drop(s, [name for name in sorted(s.pools) if is_cluster_pool(name) and name not in desired])
    declare(s, desired.items())
    if s.has_type_limits != has_type_pools(s.pools):
        # Recompute the claims of queued and running steps, which depend on the limits by node type.
        s.has_type_limits, s.pool_ledger = has_type_pools(s.pools), PoolLedger()
        for attempts in s.attempts.values():
            for key in attempts:
                s.pool_ledger.take(s.line_of(s.steps[key]).uses, key)
        s.rebuild_queue()
    # The default limit applies to claims that have no pool of their own.
    for name in s.queue.claims:
        s.queue.pool_changed(name)


def drop(s: State, names: Iterable[str]) -> None:
    """Delete pools, which lifts their limits. A shared pool stays while it is in use."""
    for name in names:
        if name in s.pools and not is_shared_in_use(s, name):
            s.delete(s.pools[name])
            s.queue.pool_changed(name)
