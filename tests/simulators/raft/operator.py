"""A simulated operator who performs membership changes, with timeouts and retries.

Besides the changes that faults request, it replaces members that lost their disks: it removes the old identity and adds
the new one.
"""

from __future__ import annotations

from collections import deque

from graft.raft import events as ev
from graft.raft.events import MembershipChange
from graft.sim.rng import stream
from tests.simulators.raft.context import SimulationContext
from tests.simulators.raft.member import SimulatedMember, leader_of

ChangeRequest = tuple[MembershipChange, ...]
TIMEOUT_US = 2_000_000


class Operator:
    """A queue of membership changes that are sent to the leader one at a time."""

    def __init__(self, context: SimulationContext, members: dict[str, SimulatedMember]) -> None:
        self.context, self.members = context, members
        self.rng = stream(context.plan.seed, "operator")
        self.queue: deque[ChangeRequest] = deque()
        self.working = True
        self._waiting_since = 0
        self._serial = 0

    def start(self) -> None:
        self.context.heap.after(self.rng.between(150_000, 500_000), self._poll)

    def enqueue(self, *changes: MembershipChange) -> None:
        if len(self.queue) < 6:
            self.queue.append(changes)

    def _poll(self) -> None:
        if not self.working:
            return
        self.start()
        context = self.context
        if context.changing and context.heap.now_us - self._waiting_since < TIMEOUT_US:
            return
        leader = leader_of(self.members.values())
        if leader is None:
            return
        context.changing = False
        changes = self._housekeeping(leader)
        if not changes and self.queue and context.disks_are_intact():
            changes = self.queue.popleft()
        if changes:
            self.request(leader, changes)

    def request(self, leader: SimulatedMember, changes: ChangeRequest) -> None:
        """Request a change immediately, even if another is in progress."""
        self._waiting_since, self.context.changing = self.context.heap.now_us, True
        self._serial += 1
        serial = self._serial

        def answered(reason: str) -> None:
            self.context.fired[f"membership.{reason or 'done'}"] += 1
            if serial == self._serial:
                self.context.changing = False

        leader.request(lambda number: ev.MembershipChangeRequested(number, changes), answered, after_us=1_000)

    def _housekeeping(self, leader: SimulatedMember) -> ChangeRequest:
        """Return the next change needed to replace a lost disk, if any."""
        configuration = leader.watch.configuration
        incarnations = {m.id: m.incarnation for m in configuration.members}
        for id in sorted(self.members):
            member = self.members[id]
            if id in incarnations and incarnations[id] != member.incarnation:
                return (MembershipChange("remove", id, incarnations[id]),)
            if id not in incarnations and member.returning and all(m.id != id for m in configuration.outgoing):
                if not member.alive:
                    member.start()
                return (MembershipChange("add", id, member.incarnation),)
            if id in incarnations:
                member.returning = False
        return ()
