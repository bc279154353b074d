"""A cluster driven by an event heap: the sans-I/O parts of both drivers in virtual time, without Trio.

Steps are simulated. A minimal substitute for `graft.member.cluster` resubmits commands until the leader applies them,
and declares a crashed member down after one second.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any

from msgspec.structs import replace

from graft import raft
from graft.engine import Applied, Change, Happened, LazyChange, RunEnded, RunRemoved
from graft.engine.commands import CLUSTER_VERSION, Command, MemberDown, decode_command, encode_command
from graft.engine.driver.environment import Capacity, MemberEnvironment
from graft.engine.driver.orchestrator import Orchestrator
from graft.engine.driver.orders import (
    Order,
    ProposeCommand,
    ReportReplaced,
    RunAttempt,
    StopAttempt,
    SubmitCommand,
)
from graft.raft import effects as fx
from graft.raft.driver.actions import Action as RaftOrder
from graft.raft.driver.actions import SendMessages
from graft.raft.driver.bootstrap import Founding, open_member
from graft.raft.driver.replica import Replica
from graft.raft.driver.requests import StateRead
from graft.storage.memory import MemoryStore
from graft.worker.assignment import Assignment, Outcome
from tests.raft.driver.members import SplitMix64

LINK_SECONDS = 0.001
SILENCE_SECONDS = 1.0
AGAIN_SECONDS = 0.5
START_MS = 1_700_000_000_000  # wall time at the start of the simulation


class World:
    """A simulated cluster.

    `perform` returns a step's duration and its result or outcome. `steps` lists (member, path) in start order.
    """

    def __init__(self, ids: Iterable[str], perform: Callable[[Assignment], tuple[float, bytes | Outcome]]) -> None:
        self.now = 0.0
        self.perform = perform
        self.steps: list[tuple[str, str]] = []
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()
        self.founders = tuple(raft.RaftMember(id, number + 1, "voter") for number, id in enumerate(ids))
        self.processes = {founder.id: Process(self, founder.id, MemoryStore()) for founder in self.founders}

    # Shared clock

    def monotonic(self) -> float:
        return self.now

    boottime = monotonic

    def wall(self) -> int:
        return START_MS + round(self.now * 1000)

    def after(self, seconds: float, call: Callable[[], None]) -> None:
        heappush(self._heap, (self.now + seconds, next(self._numbers), call))

    def run_until(self, condition: Callable[[], bool], limit: float = 600.0) -> None:
        """Advance time until `condition` holds, or raise AssertionError after `limit` virtual seconds."""
        limit += self.now
        while not condition():
            assert self._heap, "nothing happens any more"
            self.now, _, call = heappop(self._heap)
            assert self.now < limit, "it takes too long"
            call()

    # Minimal substitute for `graft.member.cluster`

    @property
    def leader(self) -> Process | None:
        return next((process for process in self.processes.values() if process.alive and process.half.time.leads), None)

    def submit(self, command: Command, done: Callable[[Applied], None] = lambda applied: None) -> None:
        """Resubmit a command until it is applied. Its natural key makes duplicates harmless."""
        answers: list[Applied] = []

        def take(applied: Applied) -> None:
            if not answers:
                answers.append(applied)
                done(applied)

        def bring() -> None:
            if answers:
                return
            if (leader := self.leader) is not None:
                leader.propose(replace(command, **leader.half.time.stamp()), take, lambda error: None)
            self.after(AGAIN_SECONDS, bring)

        self.after(LINK_SECONDS, bring)

    def request(self, command: Command) -> Applied:
        answers: list[Applied] = []
        self.submit(command, answers.append)
        self.run_until(lambda: bool(answers))
        return answers[0]

    def crash(self, process: Process) -> None:
        process.alive = False
        incarnation = process.half.attempts.incarnation
        self.after(SILENCE_SECONDS, lambda: self.submit(MemberDown(process.id, incarnation)))

    def restart(self, process: Process) -> None:
        self.processes[process.id] = Process(self, process.id, process.store.crash())


class Process:
    """A member process that drives its replica and orchestrator synchronously, without interleaving."""

    def __init__(self, world: World, id: str, store: MemoryStore) -> None:
        self.world, self.id, self.store, self.alive = world, id, store, True
        rng = SplitMix64(sum(id.encode()) + len(store.scan("members")))
        environment = MemberEnvironment(Founding(id, world.founders), store, world, rng)
        identity, recovered = open_member(store, environment.founding, rng, None)
        config = raft.Config(id=id, incarnation=identity.incarnation, max_version=CLUSTER_VERSION)
        core = raft.Raft(config, recovered, rng.u64, world.now)
        self.replica = Replica(core, store, self, world, snapshots=None, entropy=rng)
        self.half = Orchestrator(environment, Capacity((("*", 4),)), self.replica.overlay, strict=True)
        self.half.attempts.is_serving = True
        self._stopped: set[tuple[object, int]] = set()
        self._wakes_at = float("inf")
        world.submit(self.half.registration(CLUSTER_VERSION))
        world.after(0, lambda: self._do(lambda: self._order(self.replica.start())))

    def _do(self, something: Callable[[], None]) -> None:
        """Run the callback and all resulting work, then schedule the next wakeup."""
        if not self.alive:
            return
        something()
        replica, half = self.replica, self.half
        is_over = False
        while not is_over:
            replica.lag_monitor.beat()  # this loop is never late
            self._order(replica.poll())
            self._order(replica.apply_some())
            if (transaction := replica.log_lane.begin()) is not None:
                self.store.commit(transaction.batch)
                self._order(replica.log_synced())
            replica.state_lane.collect()
            if (transaction := replica.state_lane.begin()) is not None:
                self.store.commit(transaction.batch)
                self._order(replica.state_synced())
            if half.has_more:
                self._carry_out(half.poll())
            is_over = not (replica.has_more or replica.can_apply or replica.log_lane.is_due or half.has_more)
        deadline = min(replica.core.next_deadline() or float("inf"), half.next_deadline())
        if deadline < self._wakes_at or self._wakes_at <= self.world.now:
            self._wakes_at = deadline
            self.world.after(max(0, deadline - self.world.now), lambda: self._do(self._wake))

    def _wake(self) -> None:
        if self.half.next_deadline() <= self.world.now:
            self._carry_out(self.half.poll())

    def propose(self, command: Command, done: Any, refused: Any) -> None:
        self._do(lambda: self.replica.propose(command, done, refused))

    # Replicated state machine

    @property
    def is_urgent(self) -> bool:
        return self.half.is_urgent

    def encode(self, command: Command) -> bytes:
        return encode_command(command)

    def decode(self, data: bytes) -> Command:
        return decode_command(data)

    def apply(self, index: int, command: Command) -> Applied:
        return self.half.apply(index, command)

    def preview(self) -> tuple[list[Change], list[LazyChange]]:
        return self.half.preview()

    def drain(self) -> list[Change]:
        return self.half.drain()

    def dispatch(self, batch: list[Applied]) -> None:
        self._carry_out(self.half.dispatch(batch))

    def reset(self) -> None:
        self._carry_out(self.half.reset())

    # Replica actions

    def _order(self, orders: list[RaftOrder]) -> None:
        for order in orders:
            match order:
                case SendMessages():
                    for message in order.messages:
                        self.world.after(LINK_SECONDS, partial(self._deliver, message))
                case fx.ReportRole():
                    self.half.end_term()
                    if order.role == "leader":
                        read = StateRead(lambda: None, lambda _: self._start_term(), lambda error: None)
                        self.replica.read(read)
                case _:
                    raise AssertionError(f"unexpected: {order}")

    def _deliver(self, message: Any) -> None:
        target = self.world.processes[message.target]
        target._do(lambda: target.replica.receive([message]))

    def _start_term(self) -> None:
        if self.replica.is_leader:
            self.half.start_term()

    # Orchestrator actions

    def _carry_out(self, orders: list[Order]) -> None:
        for order in orders:
            match order:
                case RunAttempt(assignment):
                    seconds, end = self.world.perform(assignment)
                    self.world.steps.append((self.id, assignment.path))
                    self.world.after(seconds, partial(self._end, assignment, end))
                case StopAttempt(key, token):
                    self._stopped.add((key, token))
                case SubmitCommand(command):
                    self.world.submit(command)
                case ProposeCommand(command, done, refused):
                    self.replica.propose(command, done, refused)
                case Happened() | RunEnded() | RunRemoved() | ReportReplaced():
                    pass  # no observers

    def _end(self, assignment: Assignment, end: bytes | Outcome) -> None:
        is_stopped = (assignment.key, assignment.token) in self._stopped
        result = end if isinstance(end, Outcome) else Outcome("succeeded", value=end)
        outcome = Outcome("cancelled") if is_stopped else result

        def settle() -> None:
            self.half.attempts.settled(assignment, outcome)
            self._carry_out(self.half.attempts.submit())

        self._do(settle)
