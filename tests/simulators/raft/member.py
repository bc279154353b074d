"""A simulated machine with a disk, a clock, a software version and a Raft process."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from graft.raft import events as ev
from graft.raft.driver.bootstrap import Founding, open_member
from graft.raft.records import Configuration
from graft.sim.rng import SplitMix, stream
from tests.simulators.clocks import MemberClock
from tests.simulators.raft.checks.invariants import Identity, ShadowState, Violation
from tests.simulators.raft.context import SimulationContext
from tests.simulators.raft.disk import DiskFaults, DiskImage, MemberDisk, SimulatedSnapshots
from tests.simulators.raft.observer import ProcessObserver
from tests.simulators.raft.oracles import Oracles
from tests.simulators.raft.process import SimulatedProcess
from tests.simulators.raft.service import Service

SHORT_OUTAGES: Final = frozenset({"eio"})  # stop reasons that leave the disk usable
REPAIR_US: Final = 200_000  # restart delay after a process stops by itself
SPACE_POLL_US: Final = 200_000  # the time between the purges of a nearly full store
NEARLY_FULL_ENTRIES: Final = 2  # the entries that it retains, which are few because simulated logs are short


def leader_of(members: Iterable[SimulatedMember]) -> SimulatedMember | None:
    """Return the leader with the highest term, if any."""
    return max((member for member in members if member.leading), key=lambda member: member.watch.term, default=None)


class SimulatedMember:
    """A machine. `process`, `service` and `oracles` belong to its current or last process.

    `returning` is set while it has a new disk and waits to be added. `program` is its software version.
    """

    process: SimulatedProcess
    service: Service
    oracles: Oracles

    def __init__(self, context: SimulationContext, id: str, clock: MemberClock) -> None:
        plan = context.plan
        self.context = context
        self.id = id
        self.clock = clock
        self.rng: SplitMix = stream(plan.seed, "member", id)
        self._buggify_rng = stream(plan.seed, "buggify", id)
        snapshots = SimulatedSnapshots(stream(plan.seed, "exports", id), plan.snapshot_fails, context.fired)
        self.disk = context.disks[id] = MemberDisk(id, snapshots)
        self.founders = Configuration()
        self.program = int(plan.programs[(ord(id) - ord("a")) % len(plan.programs)])
        self.returning = False
        self.alive = False
        self._outage_us = 0

    @property
    def identity(self) -> Identity:
        return self.disk.identity

    @property
    def incarnation(self) -> int:
        return self.disk.incarnation

    @property
    def image(self) -> DiskImage:
        return self.disk.image

    @property
    def watch(self) -> ShadowState:
        return self.process.watch

    @property
    def leading(self) -> bool:
        return self.alive and self.process.leading

    # Lifecycle

    def start(self) -> None:
        """Start a process. A rolled-back store is treated as lost, because it has forgotten votes and entries."""
        assert not self.alive
        context, disk = self.context, self.disk
        if disk.image.starts < disk.starts:
            context.fired["stopped.rolled_back"] += 1
            context.note("rolled back", self.id)
            self.disk_lost()
            return
        disk.starts += 1
        disk.image.starts = disk.starts
        disk.snapshots.start()
        founding = Founding(self.id, self.founders.members, disk.incarnation)
        _, recovered = open_member(disk.image, founding, self.rng, disk.snapshots)
        image = disk.image
        context.note("start", *self.identity, image.first, image.last, image.applied, len(image.corrupt))
        self.alive = True
        config = context.plan.config(self.id, self.incarnation, self.program)
        hook = self._buggify if context.plan.buggify else None
        self.process = SimulatedProcess(
            context, disk, self.clock, self.rng, config, recovered, buggify=hook, ended=self._exited
        )
        context.running[self.id] = self.process.watch
        self.service = Service(self.process)
        observation = ProcessObserver(self.process)
        self.oracles = observation.oracles
        self.process.start(observation)
        if context.plan.nearly_full:
            self.process.call_later(SPACE_POLL_US, self._compact_early)

    def _compact_early(self) -> None:
        """Request a purge at every poll, as a nearly full store does. Healing does not make room."""
        self.context.fired["disk.nearly_full"] += 1
        self.deliver(ev.CompactionRequested(self.process.replica.applied - NEARLY_FULL_ENTRIES))
        self.process.call_later(SPACE_POLL_US, self._compact_early)

    def _buggify(self, point: str) -> bool:
        """Decide whether a `tests.simulators.raft.buggify` point takes its rare path."""
        plan = self.context.plan
        if self.context.healing or point not in plan.points or not self._buggify_rng.chance(plan.buggify):
            return False
        self.context.fired[f"buggify.{point}"] += 1
        return True

    def crash(self) -> None:
        if self.alive:
            self.context.note("crash", self.id)
            self._mark_down()
            self.process.crash()

    def _mark_down(self) -> None:
        self.alive = False
        del self.context.running[self.id]

    def _exited(self, reason: str) -> None:
        """Handle a process exit. `reason` is empty for an injected crash."""
        context = self.context
        context.note("stop", self.id, reason)
        self._mark_down()
        newest = max(context.newest_version(), self.process.raft.state.versions[-1][1])
        if not reason:
            self.restart_after(self._outage_us)
        elif "this program understands" in reason and self.program < newest:
            context.fired["stopped.version"] += 1
            self.program = newest
            self.restart_after(REPAIR_US)
        else:
            context.fired[f"stopped.{reason.split(':')[0]}"] += 1
            if "fsync" in reason:
                self.disk_lost()
            elif any(word in reason for word in SHORT_OUTAGES):
                self.restart_after(REPAIR_US)
            else:
                raise Violation("stop", f"{self.identity} stopped: {reason}")

    def restart_after(self, delay_us: int) -> None:
        """Schedule a restart, which is skipped if the identity is lost or already running."""
        identity = self.identity

        def restart() -> None:
            same = self.identity == identity and identity not in self.context.ledger.lost
            if same and not self.alive and not self.context.healing:
                self.start()

        self.context.heap.after(delay_us, restart)

    def wipe(self) -> None:
        """Crash the member and replace its disk."""
        self.crash()
        self.disk_lost()

    def disk_lost(self) -> None:
        """Retire this identity, and wait for the operator to add a new one."""
        self.context.ledger.lost_disk(self.identity)
        self.returning = True
        self.renew()

    def renew(self) -> None:
        """Switch to an empty disk and a new identity, ready to join the cluster."""
        self.disk.renew()
        self.founders = Configuration()

    def heal(self) -> None:
        """Clear all faults, and upgrade the software if the cluster requires it."""
        context = self.context
        if self.program < context.newest_version():
            self.crash()
            self.program = context.newest_version()
        self.disk.faults = DiskFaults()
        self.clock.set_drift(context.heap.now_us, 0)
        if self.alive:
            self.process.crash_countdown, self.process.crash_point = 0, ""
            self.process.wake()
            self.clock_changed()
        else:
            self.start()

    def clock_changed(self) -> None:
        """Reschedule timers after a clock jump or a change in drift."""
        if self.alive:
            self.process.clock_changed()

    # Crash points

    def crash_after_effects(self, effects: int, outage_us: int) -> None:
        """Crash before the `effects`-th effect from now, and come back after the outage."""
        self.process.crash_countdown = effects
        self._outage_us = outage_us

    def crash_before_effect(self, effect: str, outage_us: int) -> None:
        """Crash before the next effect of that name."""
        self.process.crash_countdown, self.process.crash_effect = -1, effect
        self._outage_us = outage_us

    def crash_at(self, where: str, outage_us: int) -> None:
        """Crash at the next occurrence of a crash point.

        The points are after requesting a write (`order`), before writing (`write`), after syncing (`sync`), after
        sending a vote or acknowledgement (`word`), and after applying (`apply`).
        """
        self.process.crash_point = where
        self._outage_us = outage_us

    # Requests

    def deliver(self, event: ev.Event, after_us: int = 0) -> None:
        """Deliver an event to the core, if the process is still running by then."""
        self.process.deliver(event, after_us)

    def request(self, event: Callable[[int], ev.Event], reply: Callable[[str], None], after_us: int = 0) -> None:
        """See `Service.request`."""
        self.process.call_later(after_us, self.service.request, event, reply)

    def scrub(self) -> None:
        """Check the whole log, and report the first damaged entry to the core."""
        damaged = self.image.damaged(self.image.first, self.image.last)
        if damaged:
            self.context.fired["disk.scrub_found"] += 1
            self.deliver(ev.CorruptionFound(damaged[0]))

    def describe_lag(self, leader: SimulatedMember) -> str:
        """Describe how this member lags behind the leader, or return "" if it is caught up and idle."""
        if not self.alive:
            return f"{self.id} is down"
        process, watch = self.process, leader.watch
        state, applied = process.raft.state, process.replica.applied
        if self is not leader and (state.leader, state.term) != (leader.id, watch.term):
            return f"{self.id} follows {state.leader} in term {state.term}, not {leader.id} in {watch.term}"
        if applied != watch.commit or applied != watch.last:
            return f"{self.id} has applied {applied} of {watch.commit}, {watch.last}"
        log, state_lane = process.replica.log_lane, process.replica.state_lane
        if process.unwritten or log.is_due or state_lane.is_due or not log.writes.is_empty:
            return f"{self.id} has pending writes"
        if self.service.busy():
            return f"{self.id} has pending requests: {self.service.busy()}"
        return ""
