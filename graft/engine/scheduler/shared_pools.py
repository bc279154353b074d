"""Pools that the flows of a namespace share.

A run carries the declarations of its flow and sub-flows in `Run.shared_pools`, and they count while it is unfinished.
A pool has the lowest limit and the slowest rate among them, so no step starts beyond what its own flow has declared.

Two other rules were rejected. If the latest declaration won, as in the pool of one flow, any flow could silently lift
the limit of another. If differing declarations were refused, a limit could never be changed one flow at a time.
"""

from __future__ import annotations

from collections.abc import Iterable
from fractions import Fraction

from graft.engine.graph import PlanGraph, pool_name
from graft.engine.records import PoolDeclaration, Run
from graft.engine.scheduler import pools
from graft.engine.state import State
from graft.plan import DeclaredPool
from graft.statuses import FINAL


def declared(graph: PlanGraph) -> list[PoolDeclaration]:
    """Return the shared pools of a plan and its sub-flows."""
    return [
        PoolDeclaration(pool_name(block.path[0], pool.name), block.path[0], pool.limit, (pool.count, pool.per_ms))
        for block in graph.blocks
        for pool in block.block.resources
        if pool.is_shared
    ]


def declare(s: State, run: Run, declarations: Iterable[PoolDeclaration]) -> None:
    """Add declarations to a run. Each replaces that of an earlier version of its flow."""
    new = set(declarations)
    if new.issubset(run.shared_pools):
        return
    replaced = {(declaration.pool, declaration.flow) for declaration in new}
    retained = {old for old in run.shared_pools if (old.pool, old.flow) not in replaced}
    s.edit(run)
    s.pool_declarations.remove(run)
    run.shared_pools = tuple(sorted(retained | new))
    if run.status not in FINAL:
        join(s, run)


def join(s: State, run: Run) -> None:
    """Apply the declarations of an unfinished run."""
    s.pool_declarations.add(run)
    _update_pools(s, run)


def leave(s: State, run: Run) -> None:
    """Withdraw the declarations of a run that has finished."""
    s.pool_declarations.remove(run)
    _update_pools(s, run)


def declarations_of(s: State, name: str) -> list[PoolDeclaration]:
    """Return the distinct declarations of a pool among all unfinished runs, sorted."""
    shelved = s.pools[name].shelved if name in s.pools else ()
    return sorted({*s.pool_declarations.of(name), *(entry.declaration for entry in shelved)})


def _update_pools(s: State, run: Run) -> None:
    for name in sorted({declaration.pool for declaration in run.shared_pools}):
        declarations = declarations_of(s, name)
        if declarations:
            pools.declare(s, [(name, strictest(name, declarations))])
        else:
            pools.drop(s, [name])


def strictest(name: str, declarations: list[PoolDeclaration]) -> DeclaredPool:
    """Return a pool with the lowest limit and the slowest rate among its declarations."""
    limit = min((declaration.limit for declaration in declarations if declaration.limit), default=0)
    rates = sorted(declaration.rate for declaration in declarations if any(declaration.rate))
    count, per_ms = min(rates, key=lambda rate: Fraction(*rate), default=(0, 0))
    return DeclaredPool(name, limit, count, per_ms)
