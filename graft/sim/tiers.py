"""Selection of a flow simulation tier by name."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from graft.plan.sim_settings import Simulation
from graft.sim.flow.cluster import HeapTier, Tier

CORE: Final = "core"
FULL: Final = "full"
TIERS: Final = (CORE, FULL)


def choose_tier(requested: str | None, simulation: Simulation) -> str | None:
    """Return the tier for all seeds, or None to leave it open. Only the full tier calls real tasks."""
    return requested or (FULL if simulation.has_real_steps else None)


def make_tier(name: str) -> Callable[[], Tier]:
    """Return the factory for the named tier."""
    if name == CORE:
        return HeapTier
    from graft.sim.full.tier import TrioTier  # slow to import

    return TrioTier
