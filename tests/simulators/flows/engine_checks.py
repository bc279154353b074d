"""The check of the engine's invariants at the end of a simulated run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from graft.sim.flow.cluster import FlowCluster
from graft.sim.flow.world import FlowWorld
from graft.sim.patches import patched
from tests.simulators.engine import invariants


def check_engines(cluster: FlowCluster) -> None:
    for process in cluster.processes.values():
        invariants.check(process.orchestrator.engine.state)


def checking_engines() -> AbstractContextManager[None]:
    """Make a violation an `internal` finding of any run that this process simulates within the block."""
    initialize = FlowCluster.__init__

    def initialize_with_check(cluster: FlowCluster, *args: Any, **kwargs: Any) -> None:
        initialize(cluster, *args, **kwargs)
        supervise = cluster.tier.supervise

        @contextmanager
        def supervise_and_check(world: FlowWorld) -> Iterator[None]:
            with supervise(world):
                yield
            check_engines(cluster)

        cluster.tier.supervise = supervise_and_check  # type: ignore[method-assign]

    return patched([(FlowCluster, "__init__", initialize_with_check)])
