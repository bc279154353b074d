"""The state shared by all members of a simulated Raft cluster."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import chain
from typing import Any

from attrs import Factory, define

from graft.raft.records import Configuration
from graft.sim.heap import Heap
from tests.simulators.raft.checks.invariants import Identity, ShadowState, SharedLedger, voter_sets
from tests.simulators.raft.disk import MemberDisk
from tests.simulators.raft.faults import SimulationPlan
from tests.simulators.raft.network import RaftNetwork
from tests.simulators.raft.registers import RegisterCommand
from tests.support.traces import RetainingTrace


@define(eq=False)
class SimulationContext:
    """The time, network, disks and invariant ledger of a run.

    Attributes:
        decoded: A cache of parsed commands.
        running: The monitor of each running process.
        healing: True once the liveness phase has started.
        core: The members that are healed in that phase.
        changing: True while the operator awaits a membership change.
        when_joint: A callback for the next joint configuration.
    """

    plan: SimulationPlan
    heap: Heap
    network: RaftNetwork
    trace: RetainingTrace
    fired: Counter[str]
    ledger: SharedLedger = Factory(SharedLedger)
    disks: dict[str, MemberDisk] = Factory(dict)
    decoded: dict[bytes, RegisterCommand] = Factory(dict)
    running: dict[str, ShadowState] = Factory(dict)
    events: int = 0
    healing: bool = False
    core: list[str] = Factory(list)
    changing: bool = False
    when_joint: Callable[[], None] | None = None

    def note(self, *parts: Any) -> None:
        self.trace.add((self.heap.now_us, *parts))

    # Disk failure budget

    def configurations(self) -> list[Configuration]:
        """Return every configuration that is stored or being written, since any of them may still take effect."""
        stored = [
            disk.image.hard.configurations for disk in self.disks.values() if disk.identity in self.ledger.promises
        ]
        distinct: list[Configuration] = []
        for _, configuration in chain(*stored, *(watch.configurations for watch in self.running.values())):
            if configuration.members and configuration not in distinct:
                distinct.append(configuration)
        return distinct

    def voter_sets(self) -> list[list[Identity]]:
        """Return every voter set that may still form a quorum, including those after promoting learners."""
        distinct: list[list[Identity]] = []
        for configuration in self.configurations():
            learners = [(m.id, m.incarnation) for m in configuration.members if m.role == "learner"]
            sets = voter_sets(configuration)
            distinct += [voters for voters in (*sets, sets[0] + learners) if voters not in distinct]
        return distinct

    def can_lose(self, id: str) -> bool:
        """Return whether every voter set keeps an intact majority without this disk, and no change is pending."""
        if self.changing:
            return False
        for voters in self.voter_sets():
            broken = sum(voter == id or self._is_broken((voter, incarnation)) for voter, incarnation in voters)
            if 2 * (len(voters) - broken) <= len(voters):
                return False
        return True

    def disks_are_intact(self) -> bool:
        """Return whether all voters' disks are intact, which makes a membership change safe."""
        return not any(self._is_broken(identity) for voters in self.voter_sets() for identity in voters)

    def _is_broken(self, identity: Identity) -> bool:
        return identity in self.ledger.lost or self.disks[identity[0]].is_broken

    def newest_version(self) -> int:
        """Return the highest cluster version in any log, committed or not."""
        return max(disk.image.hard.versions[-1][1] for disk in self.disks.values())
