"""Accounting of what attempts occupy: slots by node kind, and each member's CPU, memory and custom resources."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from graft.engine.graph import ELSEWHERE, JOB
from graft.ids import StepKey
from graft.plan.apps import abandoned_kind
from graft.plan.named_queues import split_group_kind
from graft.plan.quantities import Amounts

TOTAL: Final = "*"  # the limit across all kinds
MAX_JOBS: Final = 4096  # per member and executor; it bounds the starts in one entry, and affects replay


class SlotLedger:
    """Slot limits and usage, together with the `machines` ledger.

    A kind without a limit is bounded only by `*`. Lowering a limit below its usage blocks new starts. External
    jobs are counted by executor, and an app's steps by release, apart from `*` and the cluster-wide limits.

    Invariant: cluster usage is the sum over the members with an open account.
    """

    def __init__(self) -> None:
        self.machines = MachineLedger()
        self._limits: dict[str, Mapping[str, int]] = {}
        self._used: dict[str, dict[str, int]] = {}
        self._all: dict[str, int] = {TOTAL: 0}
        self._quotas: Mapping[str, int] = {}
        self._default_quota = 0

    # Accounts

    def open(self, member: str, limits: Mapping[str, int], capacity: Mapping[str, int] = {}) -> None:
        """Open a member's account with no usage."""
        self.close(member)
        self.machines.open(member, capacity)
        self._limits[member] = limits
        self._used[member] = {TOTAL: 0}

    def change(self, member: str, limits: Mapping[str, int], capacity: Mapping[str, int] = {}) -> None:
        """Change an open account's limits, keeping its usage."""
        self.machines.change(member, capacity)
        self._limits[member] = limits

    def close(self, member: str) -> None:
        """Close an account and subtract its usage from the cluster's."""
        self.machines.close(member)
        self._limits.pop(member, None)
        for kind, count in self._used.pop(member, {}).items():
            self._all[kind] -= count
            assert self._all[kind] >= 0, f"{member} had more {kind} slots than the cluster"

    def set_quotas(self, total: int, kinds: Mapping[str, int], default: int) -> None:
        """Set the cluster-wide limits; 0 is unlimited. `default` applies to kinds missing from `kinds`."""
        self._quotas = {**kinds, TOTAL: total}
        self._default_quota = default

    # Slots

    def has_quota(self, kind: str) -> bool:
        """Return whether the cluster-wide limits allow another attempt of `kind`."""
        if not self._quotas or kind[0] in ELSEWHERE:
            return True
        total, limit = self._quotas[TOTAL], self._quotas.get(kind, self._default_quota)
        return (not total or self._all[TOTAL] < total) and (not limit or self._all.get(kind, 0) < limit)

    def has_slot(self, member: str, kind: str) -> bool:
        """Return whether a member with an open account has a free slot for `kind`."""
        used, limits = self._used[member], self._limits[member]
        if kind[0] == JOB:
            return used.get(kind, 0) < MAX_JOBS
        if kind[0] in ELSEWHERE:
            return used.get(kind, 0) + self.abandoned(member, kind) < limits.get(kind, 0)
        total = used[TOTAL]
        return total < limits.get(TOTAL, total + 1) and used.get(kind, 0) < limits.get(kind, total + 1)

    def can_start(self, member: str, kind: str) -> bool:
        return self.has_quota(kind) and self.has_slot(member, kind)

    def free_members(self, kind: str, needs: Amounts = ()) -> set[str]:
        """Return the members that can start an attempt of `kind` now."""
        if not self.has_quota(kind):
            return set()
        free = {member for member in self._limits if self.has_slot(member, kind)}
        return self.machines.with_capacity(free, needs) if needs else free

    def take(self, member: str, kind: str, needs: Amounts = ()) -> None:
        used, cluster = self._used[member], self._all
        if kind[0] not in ELSEWHERE:
            used[TOTAL] += 1
            cluster[TOTAL] += 1
        used[kind] = used.get(kind, 0) + 1
        cluster[kind] = cluster.get(kind, 0) + 1
        if needs:
            self.machines.take(member, needs)

    def release(self, member: str, kind: str, needs: Amounts = ()) -> None:
        """Release a slot, unless the member's account has been closed."""
        used = self._used.get(member)
        if used is not None:
            assert used.get(kind, 0) > 0, f"{member} releases a {kind} slot that it never took"
            if kind[0] not in ELSEWHERE:
                used[TOTAL] -= 1
                self._all[TOTAL] -= 1
            used[kind] -= 1
            self._all[kind] -= 1
            if needs:
                self.machines.release(member, needs)

    # Queries

    def used(self, member: str, kind: str = TOTAL) -> int:
        return self._used.get(member, {}).get(kind, 0)

    def abandoned(self, member: str, kind: str) -> int:
        """Return how many slots of an app are occupied by threads that have outlived their attempts."""
        return self._limits.get(member, {}).get(abandoned_kind(kind), 0)

    def occupied(self, member: str, kind: str) -> int:
        """Return how many slots of an app have an attempt or an abandoned thread, whatever their workers' queues."""
        names = {*self._used.get(member, ()), *self._limits.get(member, ())}
        groups = (name for name in names if split_group_kind(name)[0] == kind)
        return sum(self.used(member, group) + self.abandoned(member, group) for group in groups)

    def limit(self, member: str, kind: str) -> int:
        """Return the number that a member with an open account has registered for a kind, or 0."""
        return self._limits[member].get(kind, 0)

    def members(self) -> list[str]:
        return list(self._limits)


class MachineLedger:
    """Resource capacity, usage and reservations by member (see `graft.engine.scheduler.machines`).

    Invariant: usage stays within capacity, unless the capacity was lowered. That blocks new starts until enough is
    released.
    """

    def __init__(self) -> None:
        self.reserved: dict[str, StepKey] = {}
        self._capacity: dict[str, Mapping[str, int]] = {}
        self._used: dict[str, dict[str, int]] = {}

    def open(self, member: str, capacity: Mapping[str, int]) -> None:
        """Open a member's account with no usage."""
        self._capacity[member], self._used[member] = capacity, {}

    def change(self, member: str, capacity: Mapping[str, int]) -> None:
        self._capacity[member] = capacity

    def close(self, member: str) -> None:
        self._capacity.pop(member, None)
        self._used.pop(member, None)

    def has_capacity(self, member: str, needs: Amounts) -> bool:
        """Return whether a member has enough free resources."""
        capacity, taken = self._capacity[member], self._used[member]
        return all(taken.get(name, 0) + amount <= capacity.get(name, 0) for name, amount in needs)

    def with_capacity(self, members: Iterable[str], needs: Amounts) -> set[str]:
        """Return the unreserved members that have enough free resources."""
        return {member for member in members if member not in self.reserved and self.has_capacity(member, needs)}

    def take(self, member: str, needs: Amounts) -> None:
        taken = self._used[member]
        for name, amount in needs:
            taken[name] = taken.get(name, 0) + amount

    def release(self, member: str, needs: Amounts) -> None:
        taken = self._used[member]
        for name, amount in needs:
            assert taken.get(name, 0) >= amount, f"{member} released more {name} than it acquired"
            taken[name] -= amount

    def used(self, member: str) -> dict[str, int]:
        """Return a member's current usage by resource."""
        return {name: amount for name, amount in self._used.get(member, {}).items() if amount}
