"""A simulated Raft cluster, as seen by fault injectors, clients and checkers."""

from __future__ import annotations

from collections import Counter
from string import ascii_lowercase
from typing import Any

from graft.raft.messages import AppendReply, HeartbeatReply, ReadIndexReply, SnapshotReply, VoteReply
from graft.raft.records import Configuration, RaftMember, Role
from graft.sim.heap import Heap
from graft.sim.rng import stream
from tests.simulators.clocks import MemberClock
from tests.simulators.raft.context import SimulationContext
from tests.simulators.raft.faults import SimulationPlan
from tests.simulators.raft.history import Operation
from tests.simulators.raft.member import SimulatedMember, leader_of
from tests.simulators.raft.network import RaftNetwork
from tests.simulators.raft.operator import Operator
from tests.support.traces import RetainingTrace

_RESPONSES = (VoteReply, AppendReply, HeartbeatReply, SnapshotReply, ReadIndexReply)


class World:
    """The members and client history of a run.

    `pending` counts writes with unknown outcomes by key. `pace` scales client think time, per mille.
    """

    def __init__(self, plan: SimulationPlan, keep_trace: int | None = 0) -> None:
        self.plan = plan
        self.heap = Heap()
        self.fired: Counter[str] = Counter()
        self.network = RaftNetwork(
            self.heap, stream(plan.seed, "network"), self._deliver, self.fired, is_response=_is_response
        )
        self.network.rates = plan.rates
        self.regions = dict(zip(ascii_lowercase, plan.regions, strict=False))
        self.network.set_regions(self.regions)
        self.context = SimulationContext(plan, self.heap, self.network, RetainingTrace(keep_trace), self.fired)
        self.ledger, self.note = self.context.ledger, self.context.note
        self.history: list[Operation] = []
        self.acknowledged_ids: set[str] = set()
        self.pending: dict[str, int] = {}
        self.pace = 1000
        self.members: dict[str, SimulatedMember] = {}
        self.operator = Operator(self.context, self.members)
        self._bootstrap()

    def _bootstrap(self) -> None:
        plan, rng = self.plan, stream(self.plan.seed, "clock")
        counts: Counter[Role] = Counter({"voter": plan.voters, "executor": plan.learners, "standby": plan.standbys})
        ids = ascii_lowercase[: counts.total() + plan.spares]
        founding = Configuration(
            tuple(RaftMember(id, 1, role) for id, role in zip(ids, counts.elements(), strict=False))
        )
        for number, id in enumerate(ids):
            clock = MemberClock(rng.below(plan.skew_us + 1) + 1, rng.between(-plan.drift_ppm, plan.drift_ppm))
            self.members[id] = SimulatedMember(self.context, id, clock)
            if number < counts.total():
                self.members[id].founders = founding
                self.heap.after(1_000, self.members[id].start)

    def _deliver(self, source: str, target: str, message: Any) -> None:
        member = self.members[target]
        if member.alive:
            member.process.receive(message)

    @property
    def healing(self) -> bool:
        """True in the liveness phase, when no more faults are injected."""
        return self.context.healing

    def now(self) -> int:
        return self.heap.now_us

    def running(self) -> list[SimulatedMember]:
        return [member for member in self.members.values() if member.alive]  # in id order

    def leaders(self) -> list[SimulatedMember]:
        """Return all members that consider themselves the leader."""
        return [member for member in self.running() if member.leading]

    def leader(self) -> SimulatedMember | None:
        """Return the leader with the highest term, if any."""
        return leader_of(self.running())

    def elect(self) -> SimulatedMember:
        """Run until all members follow one leader, and return it."""
        self.context.core = sorted(self.members)
        while True:
            self.heap.run_until(self.heap.now_us + 20_000)
            leader = self.leader()
            if leader is not None and not any(member.describe_lag(leader) for member in self.members.values()):
                return leader


def _is_response(message: Any) -> bool:
    return isinstance(message, _RESPONSES)
