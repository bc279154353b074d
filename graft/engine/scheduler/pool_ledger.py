"""Accounting of pool usage and token buckets (see `graft.engine.scheduler.pools`)."""

from __future__ import annotations

from typing import Final

from graft.engine.graph import Uses
from graft.engine.records import Pool, PoolDeclaration, Run
from graft.ids import StepKey

SECOND_MS: Final = 1000


class PoolLedger:
    """An index of pool holders. Invariant: unused pools have no entry."""

    def __init__(self) -> None:
        self.holders: dict[str, dict[StepKey, int]] = {}
        self._used: dict[str, int] = {}

    def used(self, name: str) -> int:
        return self._used.get(name, 0)

    def is_within_limit(self, pool: Pool, count: int) -> bool:
        """Return whether the limit allows `count` more units."""
        return not pool.limit or self.used(pool.name) + count <= pool.limit

    def take(self, uses: Uses, key: StepKey) -> None:
        for name, count in uses:
            self.holders.setdefault(name, {})[key] = count
            self._used[name] = self.used(name) + count

    def release(self, uses: Uses, key: StepKey) -> None:
        for name, _ in uses:
            holders = self.holders[name]
            self._used[name] -= holders.pop(key)
            if not holders:
                del self.holders[name], self._used[name]


class DeclarationIndex:
    """The unfinished runs by shared pool and declaration. Invariant: no entry is empty."""

    def __init__(self) -> None:
        self.runs: dict[str, dict[PoolDeclaration, set[int]]] = {}

    def of(self, pool: str) -> list[PoolDeclaration]:
        """Return the distinct declarations of a pool, sorted."""
        return sorted(self.runs.get(pool, ()))

    def add(self, run: Run) -> None:
        for declaration in run.shared_pools:
            self.runs.setdefault(declaration.pool, {}).setdefault(declaration, set()).add(run.no)

    def remove(self, run: Run) -> None:
        """Remove a run, if it is in the index."""
        for declaration in run.shared_pools:
            declarations = self.runs.get(declaration.pool, {})
            runs = declarations.get(declaration, set())
            runs.discard(run.no)
            if not runs:
                declarations.pop(declaration, None)
            if not declarations:
                self.runs.pop(declaration.pool, None)


# Token buckets


def debt(pool: Pool, now: int) -> int:
    """Return the deficit of a pool's bucket."""
    return max(0, pool.debt - (now - pool.at) * pool.count)


def wait_ms(pool: Pool, count: int, now: int) -> int:
    """Return the wait for `count` tokens. A request larger than the bucket is granted when the bucket is full."""
    if not pool.count:
        return 0
    size = max(pool.per_ms, pool.count * SECOND_MS)
    missing = debt(pool, now) - max(0, size - count * pool.per_ms)
    return max(0, -(-missing // pool.count))
