"""Deliberately planted bugs: mutation tests for the simulator.

`shipped` reproduces bugs from other systems, and `regressions` those that the simulator found in Graft. The latter are
replayed from `tests/sim/regressions.txt` instead of searched for. The remaining bugs are synthetic, with one module per
category. `mutation` plants them.
"""

from __future__ import annotations

from typing import Final

from tests.simulators.raft.bugbank import (
    budgets,
    driver,
    durability,
    learners,
    leases,
    pre_votes,
    regressions,
    removed,
    retention,
    shipped,
    stale_acks,
    transfers,
    versions,
)
from tests.simulators.raft.bugbank.mutation import Bug, Edit, StaleEdit, hunt, planted

KINDS: Final[dict[str, tuple[Bug, ...]]] = {
    "shipped by others": shipped.BUGS,
    "the driver": driver.BUGS,
    "flow-control leaks": budgets.BUGS,
    "durability": durability.BUGS,
    "stale acknowledgements": stale_acks.BUGS,
    "removed members": removed.BUGS,
    "version gates": versions.BUGS,
    "learners": learners.BUGS,
    "votes and pre-votes": pre_votes.BUGS,
    "transfers": transfers.BUGS,
    "leases": leases.BUGS,
    "retention": retention.BUGS,
}
BUGS: Final[tuple[Bug, ...]] = tuple(bug for bugs in KINDS.values() for bug in bugs)
BY_NAME: Final[dict[str, Bug]] = {bug.name: bug for bug in (*BUGS, *regressions.BUGS)}

__all__ = ["BUGS", "BY_NAME", "KINDS", "Bug", "Edit", "StaleEdit", "hunt", "planted"]
