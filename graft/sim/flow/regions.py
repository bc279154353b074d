"""Region loss and failover for simulated flows. The cluster spans regions only if one of these faults is selected.

A forced failover first cuts the standby off while the primary continues, so there is a log tail to lose. The standby
always knows the runs themselves, because Graft promises nothing about a run whose start was lost.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import cycle
from typing import Final, Protocol

from attrs import evolve

from graft import raft
from graft.engine.commands import CancelRun, ChooseKeys, ForceFailover, SetStandbys, UnpauseRun
from graft.engine.records import NONE, Run
from graft.errors import UsageError
from graft.member.cluster.failover import Done, Participant, Swap, Wait, next_action, participants, scheduler_update
from graft.plan.calls import OLD_KEYS
from graft.plan.sim_settings import FAILOVER, FORCED_FAILOVER, REGION_FAULTS, REGION_LOSS
from graft.raft import events as ev
from graft.raft.core import Status
from graft.sim.faults import Fault, Undo
from graft.sim.flow.cluster import ClusterSetup
from graft.sim.flow.faults import DOWN, FaultTarget, find_victim, restart
from graft.sim.flow.interfaces import FlowMember
from graft.sim.flow.process import FlowProcess
from graft.sim.network import both_ways
from graft.sim.rng import SplitMix
from graft.statuses import MAY_BE_UNDONE

VOTING_REGIONS: Final = ("east", "west", "south")
STANDBY_REGION: Final = "north"
POLL_US: Final = 100_000

Procedure = Iterator[int]
"""An operator's procedure, which yields the microseconds to wait before it continues."""


class PlannedFailover:
    """One invocation of `graft failover`. There are no blobs, so a backlog consists only of log entries."""

    def __init__(self, regions: Collection[str]) -> None:
        self.regions = regions
        self._needed = 0  # the commit index at the first poll

    def poll(self, leader: Status, members: Iterable[Participant]) -> Wait | Swap | Done:
        self._needed = self._needed or leader.commit
        backlogs = {follower.id: "lags" for follower in leader.followers if follower.match < self._needed}
        return next_action(self.regions, [evolve(member, backlog=backlogs.get(member.id, "")) for member in members])


def with_regions(setup: ClusterSetup, kinds: Collection[str]) -> ClusterSetup:
    """Add the regions and standbys that the faults need. Raises `UsageError` if there are too few members."""
    if not REGION_FAULTS.keys() & kinds:
        return setup
    if REGION_LOSS in kinds and len(setup.members) < len(VOTING_REGIONS):
        raise UsageError(f"the fault `{REGION_LOSS}` needs at least 3 members", hint="use `--members 3` or more")
    regions = dict(zip(setup.members, cycle(VOTING_REGIONS if REGION_LOSS in kinds else VOTING_REGIONS[:1])))
    standbys = tuple("stuvwxy"[: len(regions)]) if FAILOVER in kinds or FORCED_FAILOVER in kinds else ()
    regions |= dict.fromkeys(standbys, STANDBY_REGION)
    return evolve(setup, members=tuple(regions), regions=regions, standbys=standbys)


class RegionTarget(FaultTarget, Protocol):
    def rewind(self, survivor: FlowMember) -> None:
        """Continue from the state of the member that a forced failover recovered."""


class _OfflineProcess(FlowProcess):
    """The process of `graft failover --force`, which runs Raft and the engine but none of a leader's duties."""

    def _change_role(self, leads: bool) -> None:
        pass

    def recover(self, configuration: raft.Configuration) -> None:
        self.run_callback(self._start)
        self.request(lambda number: ev.QuorumRecoveryRequested(number, configuration))
        self.propose(ForceFailover(**self.orchestrator.time.stamp()), lambda applied: None)
        assert self.replica.is_leader, "the recovery was rejected"


class RegionFaults:
    """The injector of region faults. `active` is the kind of the failover in progress, or ""."""

    def __init__(self, world: RegionTarget) -> None:
        self._world, self._cluster, self._regions = world, world.cluster, world.cluster.setup.regions
        self._standbys = list(world.cluster.setup.standbys)
        self._primary = [id for id in self._regions if id not in self._standbys]
        self.active = ""

    def inject(self, fault: Fault, member: str) -> Undo | None:
        """Inject a fault like `graft.sim.flow.faults.inject`."""
        if fault.kind == REGION_LOSS:
            if not (victim := find_victim(self._world, member, fault.rng())):
                return None
            self._world.log(f"the region {self._regions[victim]} is lost", fault=fault.name)
            return self._stop([id for id, region in self._regions.items() if region == self._regions[victim]])
        if self.active or not self._standbys:
            return None
        self.active = fault.kind
        self._advance(self._fail_over(fault) if fault.kind == FAILOVER else self._force(fault))
        return lambda: None

    def _advance(self, procedure: Procedure) -> None:
        if (delay_us := next(procedure, None)) is None:
            self.active = ""
        else:
            self._cluster.heap.after(delay_us, self._advance, procedure)

    def _stop(self, members: list[str]) -> Undo:
        for process in map(self._process, members):
            if process.alive:
                self._world.log("goes down with its region", process.id, opens=DOWN)
                self._cluster.power_off(process)

        def undo() -> None:
            for id in members:
                restart(self._world, id)

        return undo

    def _process(self, id: str) -> FlowProcess:
        process = self._cluster.processes[id]
        assert isinstance(process, FlowProcess), "only the core tier has regions"
        return process

    def _current_leader(self) -> FlowProcess | None:
        """Return the leader if its state is current, and have it update the scheduler as a real leader does."""
        leader = self._cluster.leader
        if not isinstance(leader, FlowProcess) or leader.is_paused or leader.applied < self._cluster.applied_index:
            return None
        standbys = scheduler_update(
            leader.replica.core.status().configuration, leader.orchestrator.engine.state.members
        )
        if standbys is not None:
            leader.propose(SetStandbys(standbys, **leader.orchestrator.time.stamp()), lambda applied: None)
        return leader

    def _has_moved(self, failover: PlannedFailover) -> bool:
        """Take the next action of a failover, and return whether it is complete."""
        if (leader := self._current_leader()) is None:
            return False
        status = leader.replica.core.status()
        action = failover.poll(status, participants(status.configuration, leader.orchestrator.engine.state))
        if isinstance(action, Swap):
            leader.request(lambda number: ev.MembershipChangeRequested(number, action.changes))
        return isinstance(action, Done)

    def _move_votes(self) -> Procedure:
        failover = PlannedFailover({self._regions[id] for id in self._standbys})
        yield from _until(lambda: self._has_moved(failover))
        self._world.log("the failover is complete")

    def _fail_over(self, fault: Fault) -> Procedure:
        """Swap the regions' roles, then stop the old primary for a while, which must lose nothing."""
        self._world.log("an operator starts a planned failover", fault=fault.name, kind="operator")
        yield from self._move_votes()
        self._primary, self._standbys = self._standbys, self._primary
        start = self._stop(self._standbys)
        yield fault.for_us
        start()

    def _force(self, fault: Fault) -> Procedure:
        cluster = self._cluster
        yield from _until(self._standby_knows_runs)
        self._world.log("the standby stops receiving the log", fault=fault.name)
        cluster.network.cut(both_ways(self._primary, self._standbys))
        yield fault.for_us
        yield from _until(lambda: not cluster.pending_requests)
        self._stop(self._primary)
        cluster.destroyed.update(self._primary)
        self._recover(fault.rng())
        yield from self._move_votes()
        self._primary, self._standbys = self._standbys, []

    def _standby_knows_runs(self) -> bool:
        states = (self._process(id).orchestrator.engine.state for id in self._standbys)
        return not self._cluster.pending_requests and any(state.meta.next_run > self._world.run for state in states)

    def _recover(self, rng: SplitMix) -> None:
        """Make the standby with the most complete log the sole voter, and restart the others as its learners."""
        cluster, best, primary = self._cluster, self._most_complete(self._standbys), self._most_complete(self._primary)
        logs = (process.store.entries(1, process.store.bounds().last, max_bytes=1 << 40) for process in (best, primary))
        shared = sum(ours == theirs for ours, theirs in zip(*logs, strict=False))
        self._world.log(
            f"an operator forces a failover; log entries lost: {primary.last - shared}", best.id, kind="operator"
        )
        running = [process for process in map(self._process, self._standbys) if process.alive]
        for process in running:
            cluster.power_off(process)
        cluster.forget_after(shared)
        members = tuple(
            raft.RaftMember(peer.id, peer.incarnation, "voter" if peer.id == best.id else "learner")
            for peer in cluster.founders
            if peer.id in self._standbys
        )
        offline = cluster.processes[best.id] = _OfflineProcess(cluster, best.id, best.store.crash(), rng)
        offline.recover(raft.Configuration(members))
        self._world.rewind(offline)
        live = offline.orchestrator.engine.state.live_runs()
        paused = [run for run in live if run.pause_note == MAY_BE_UNDONE]
        undecided = [run for run in live if run.key_choice is not None]
        cluster.power_off(offline)
        for process in running:
            cluster.restart(process.id)
        for run in undecided:
            self._choose_keys(run)
        for run in paused:
            self._review(run)

    def run_started(self, run: Run) -> None:
        """Clear a run that a flow has started, which is suspect if its starter is."""
        if run.key_choice is not None:
            self._choose_keys(run)
        if run.pause_note == MAY_BE_UNDONE:
            self._review(run)

    def _choose_keys(self, run: Run) -> None:
        # The simulated senders repeat their lost signals in order.
        self._world.log(
            f"an operator chooses the old idempotency keys for `{self._cluster.labels.run(run.id)}`", kind="operator"
        )
        self._cluster.submit(ChooseKeys(run.no, OLD_KEYS), lambda applied: None)

    def _review(self, run: Run) -> None:
        """Resume a run that the failover paused, or cancel it if the old primary has undone any of its steps."""
        is_undone = any(effect.undoes and effect.run == run.id for effect in self._world.steps.effects.all)
        label = self._cluster.labels.run(run.id)
        self._world.log(f"an operator {'cancels' if is_undone else 'resumes'} the paused `{label}`", kind="operator")
        self._cluster.submit(CancelRun(run.no, NONE, NONE) if is_undone else UnpauseRun(run.no), lambda applied: None)

    def _most_complete(self, members: list[str]) -> FlowProcess:
        processes = map(self._process, members)
        return max(processes, key=lambda process: (process.replica.core.status().last_term, process.last))


def _until(condition: Callable[[], bool]) -> Procedure:
    while not condition():
        yield POLL_US
