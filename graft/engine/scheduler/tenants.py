"""The turns that tenants take within one flow, priority and queue line.

The tenants that have a queued step form a ring, ordered by the digests of their names. Runs without a tenant count as
one more. The only replicated state is the tenant that each ring served last (`Flow.turns`), so a million tenants need
no more records than two.

Serving the least recently served tenant was rejected. It needs a record for each tenant, and one that keeps starting
runs would never get a turn in the line of its tasks, because it has always just had one in that of its flow functions.
"""

from __future__ import annotations

from typing import Final

import msgspec

from graft.engine.graph import QueueLine
from graft.engine.records import Flow, TenantTurn, digest
from graft.engine.scheduler.ordered import Ordered

NO_TENANT: Final = 0
MAX_RINGS: Final = 64
"""The rings whose turn a flow remembers. Each release of an app has new lines, so the idle ones must be forgotten."""


def tenant_number(tenant: str) -> int:
    """Return a tenant's position in every ring."""
    return digest(tenant.encode()) if tenant else NO_TENANT


def _ring_id(priority: int, line: QueueLine) -> int:
    needed = line.requirements
    return digest(msgspec.msgpack.encode((priority, needed.kind, needed.labels, needed.needs, line.uses)))


def last_served(flow: Flow, priority: int, line: QueueLine) -> int:
    """Return the number of the tenant that had the latest turn in a ring."""
    ring = _ring_id(priority, line)
    return next((turn.tenant for turn in flow.turns if turn.ring == ring), NO_TENANT)


def turns_after(flow: Flow, priority: int, line: QueueLine, tenant: str) -> tuple[TenantTurn, ...]:
    """Return `Flow.turns` after a step of a tenant has started."""
    ring = _ring_id(priority, line)
    turns = [turn for turn in flow.turns if turn.ring != ring]
    if tenant:
        turns.append(TenantTurn(ring, tenant_number(tenant)))
    return tuple(turns[-MAX_RINGS:])


class TenantRing:
    """An index of the runs of one ring, by tenant and then by their last service."""

    def __init__(self) -> None:
        self._runs: Ordered[tuple[int, int], None] = Ordered()
        self._with_tenant = 0

    @property
    def has_tenants(self) -> bool:
        return self._with_tenant > 0

    def add(self, run: int, served: int, tenant: int) -> None:
        self._runs.put((served, run), None, tenant)
        self._with_tenant += tenant != NO_TENANT

    def remove(self, run: int, served: int) -> int:
        """Remove a run, and return its tenant."""
        tenant = self._runs.number((served, run))
        self._runs.remove((served, run))
        self._with_tenant -= tenant != NO_TENANT
        return tenant

    def next_run(self, last_tenant: int) -> int:
        """Return the least recently served run of the tenant after `last_tenant`."""
        _, (_, run) = next(self._runs.entries_from(last_tenant + 1, (0, 0)), self._runs.first())
        return run
