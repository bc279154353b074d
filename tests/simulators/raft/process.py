"""A simulated process that drives the production Raft replica from the event heap.

It replaces the Trio driver. It delays writes, applies and blocking calls at random, and can crash between any two
steps, after which only `disk` survives. An observer between the replica and the core checks every event and effect.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from graft.errors import StorageError
from graft.interfaces import WriteBatch
from graft.raft import Config, Raft
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.actions import Action, BlockingCall, SendMessages
from graft.raft.driver.lanes import Transaction, WriteLane
from graft.raft.driver.replica import Replica
from graft.raft.messages import Message
from graft.raft.records import RecoveredState
from graft.sim.faults import PowerOff
from graft.sim.heap import Heap
from graft.sim.rng import SplitMix
from tests.simulators.clocks import MemberClock
from tests.simulators.raft.buggify import Hook
from tests.simulators.raft.checks.invariants import PROMISES, ShadowState, Violation
from tests.simulators.raft.context import SimulationContext
from tests.simulators.raft.disk import MemberDisk
from tests.simulators.raft.registers import ANSWERS, REGISTERS, Registers

DISK_FULL_RETRY_US: Final = 30_000  # retry interval for a full disk
MAX_SPINS: Final = 100
ROUNDING: Final = 0.000_01  # seconds; deadlines further apart than this keep their order at any drift


class Observer(Protocol):
    """An observer of the core's events and effects, and of the process's I/O."""

    def handle(self, event: ev.Event, now: float) -> list[fx.Effect]:
        """Pass an event to the core and check its effects. May raise `PowerOff`."""

    def check_sent(self, message: Message) -> None:
        """Check a message as it is sent."""

    def synced(self, ticket: int) -> None:
        """Observe a synced batch. `ticket` is the core's newest write in it, or 0."""

    def applied(self, index: int, command: bytes | None = None) -> None:
        """Observe that the log is applied up to `index`. `command` is the command applied there, if any."""


class WatchedCore(Raft):
    """A Raft core that passes events to its observer one at a time."""

    __slots__ = ("observer",)
    observer: Observer

    def handle_many(self, events: Sequence[ev.Event], now: float) -> list[fx.Effect]:
        if len(events) == 1:
            return self.observer.handle(events[0], now)
        return [effect for event in events for effect in self.observer.handle(event, now)]


class LocalClock:
    """A `Clock` view of a member's local time."""

    def __init__(self, heap: Heap, clock: MemberClock) -> None:
        self._heap, self._clock = heap, clock

    def monotonic(self) -> float:
        return self._clock.seconds(self._heap.now_us)

    boottime = monotonic

    def wall(self) -> int:
        return self._clock.local_us(self._heap.now_us) // 1000


class SimulatedProcess:
    """One run of a member's software, from start to crash.

    Attributes:
        crash_countdown: Crash before the nth next effect. 0 disables this, and -1 waits for `crash_effect`.
        crash_point: Crash at this named point: see `SimulatedMember.crash_at`.
        restarted: True if an earlier process used the disk.
    """

    def __init__(
        self,
        context: SimulationContext,
        disk: MemberDisk,
        clock: MemberClock,
        rng: SplitMix,
        config: Config,
        recovered: RecoveredState,
        *,
        buggify: Hook | None,
        ended: Callable[[str], None],
    ) -> None:
        self.context, self.disk, self.clock, self.rng = context, disk, clock, rng
        self.plan, self.heap, self.ledger, self.fired = context.plan, context.heap, context.ledger, context.fired
        self.id, self.identity, self.image = disk.id, disk.identity, disk.image
        self.program, self.restarted = config.max_version, recovered.restarted
        self._on_exit = ended
        self.alive = True
        self.leading = False
        self.paused = 0
        self.crash_countdown, self.crash_effect, self.crash_point = 0, "", ""
        self.watch = ShadowState.of(self.ledger, self.identity, self.image, recovered)
        self.registers = self._load()
        self.raft = WatchedCore(config, recovered, rng.u64, self.local_now(), buggify=buggify)
        self.replica = Replica(
            self.raft, self.image, self, LocalClock(self.heap, clock), snapshots=disk.snapshots, entropy=rng
        )
        self.now = self.local_now()  # the core's monotonic view of time
        self.term_before = 0  # the core's term at the start of the current callback
        self._backlog: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self.unwritten: dict[WriteLane, Transaction] = {}  # writes in flight
        self._applies_soon = self._polls_soon = self._collects_soon = False
        self._timer_at: int | None = None
        self._timer_deadline = 0.0  # the core deadline that the timer is set for
        self._spun_at = self._spins = 0

    # Lifecycle

    def start(self, observer: Observer) -> None:
        self.raft.observer = self.observer = observer
        self.run_callback(self._start)

    def _start(self) -> None:
        self.replica.replay()
        if self.replica.is_sole_voter:
            self.watch.replayed()
        self._beat()
        self._execute(self.replica.start())

    def crash(self) -> None:
        """Crash. Each write in flight may be lost, torn or completed."""
        self.alive = False
        self._backlog.clear()
        unwritten, self.unwritten = self.unwritten, {}
        for transaction in unwritten.values():
            self._cut_off(transaction.batch)

    def _cut_off(self, batch: WriteBatch) -> None:
        roll, image = self.rng.below(1000), self.image
        if roll < 500 or self.disk.faults.full:
            self.fired["disk.unsynced_lost"] += 1
            return
        before = image.last
        image.commit(batch)
        new = [entry.index for entry in batch.entries]
        # A torn entry looks like a corrupted acknowledged one, so it counts against the disk failure budget.
        if roll < 500 + self.plan.torn and new and before <= image.last and self.context.can_lose(self.id):
            image.tear(self.rng.choice(new))
            self.fired["disk.torn"] += 1

    def pause(self) -> Callable[[], None]:
        """Suspend the process, and return a function that resumes it."""
        self.paused += 1

        def resume() -> None:
            if self.alive and self.paused:
                self.paused -= 1
                if self.paused == 0:
                    self._catch_up()

        return resume

    def wake(self) -> None:
        """End every pause."""
        if self.paused:
            self.paused = 0
            self._catch_up()

    def _catch_up(self) -> None:
        """Run the deferred callbacks, preserving order only per source.

        Saved plans depend on the alphabetical order of the callbacks' names.
        """
        sockets: dict[str, list[tuple[Callable[..., None], tuple[Any, ...]]]] = {}
        for call, args in self._backlog:
            source = args[0].source if call == self._receive else call.__qualname__
            sockets.setdefault(source, []).append((call, args))
        self._backlog.clear()
        for source in self.rng.sample(sorted(sockets), len(sockets)):
            for call, args in sockets[source]:
                self.call_later(0, call, *args)

    def call_later(self, delay_us: int, call: Callable[..., None], *args: Any) -> None:
        """Schedule a callback, which is dropped after a crash and deferred during a pause."""
        self.heap.after(delay_us, self._wake, call, args)

    def _wake(self, call: Callable[..., None], args: tuple[Any, ...]) -> None:
        if self.paused:
            self._backlog.append((call, args))
        elif self.alive:
            self.run_callback(call, *args)

    def run_callback(self, call: Callable[..., None], *args: Any) -> None:
        """Run a callback as the process, handling crashes and storage failures."""
        self.term_before = self.watch.term
        try:
            call(*args)
        except PowerOff:
            self.crash()
            self._on_exit("")
        except StorageError as error:
            self.alive = False
            self._on_exit(str(error))

    def maybe_crash(self, where: str) -> None:
        """Raise `PowerOff` if a crash is scheduled at this point."""
        if self.crash_point == where:
            self.crash_point = ""
            self.fired[f"process.crash_at_{where}"] += 1
            raise PowerOff

    def local_now(self) -> float:
        return self.clock.seconds(self.heap.now_us)

    # Inputs

    def receive(self, message: Message) -> None:
        self._wake(self._receive, (message,))

    def _receive(self, message: Message) -> None:
        self.replica.receive((message,))
        self.poll()

    def deliver(self, event: ev.Event, after_us: int = 0) -> None:
        """Deliver an event to the core after a delay."""
        self.call_later(after_us, self._post, event)

    def _post(self, event: ev.Event) -> None:
        self.replica.post(event)
        self.poll()

    def poll(self) -> None:
        """Poll the replica. Call this only within `run_callback`."""
        self._polls_soon = False
        self._execute(self.replica.poll())

    def _beat(self) -> None:
        if self.replica.lag_monitor.is_starved:
            self.poll()
        self.replica.lag_monitor.beat()
        self.call_later(int(self.replica.lag_monitor.interval * 1_000_000), self._beat)

    # Orders and scheduling

    def _execute(self, orders: Sequence[Action]) -> None:
        for order in orders:
            if type(order) is SendMessages:
                for message in order.messages:
                    self._transmit(message)
            elif type(order) is BlockingCall:
                self.call_later(self.rng.exponential(500), self._call, order)
            elif type(order) is fx.Stop:
                raise StorageError(order.reason)
        replica = self.replica
        if replica.log_lane.writes.is_due and self.crash_point:
            self.maybe_crash("order")
        if replica.can_apply and not self._applies_soon:
            self._applies_soon = True
            self.call_later(self.rng.below(self.plan.apply_us), self._apply)
        for lane in (replica.log_lane, replica.state_lane):
            if lane.is_free and lane.is_due:
                self._start_write(lane)
        if replica.overlay and not self._collects_soon:
            self._collects_soon = True
            self.call_later(self.rng.between(10_000, 60_000), self._collect)
        if replica.has_more and not self._polls_soon:
            self._polls_soon = True
            self.call_later(0, self.poll)
        self._arm()

    def _transmit(self, message: Message) -> None:
        self.observer.check_sent(message)
        self.context.network.send(self.id, message.target, message)
        if self.crash_point and isinstance(message, PROMISES):
            self.maybe_crash("word")

    def _call(self, call: BlockingCall) -> None:
        """Run a blocking call now, and deliver its result after its simulated duration."""
        answer: Callable[[Any], None]
        try:
            answer, result = call.done, call.run()
        except StorageError as error:
            answer, result = call.failed, error
        took_us, self.disk.snapshots.took_us = self.disk.snapshots.took_us, 0
        self.call_later(took_us, self._answer, answer, result)

    def _answer(self, answer: Callable[[Any], None], result: Any) -> None:
        answer(result)
        self.poll()

    def _arm(self) -> None:
        """Schedule the core's next deadline, unless an earlier timer will re-arm."""
        deadline = self.raft.next_deadline()
        if deadline is None or (self._timer_at is not None and deadline > self._timer_deadline + ROUNDING):
            return
        due = self.heap.now_us + self.clock.true_delay_us(self.heap.now_us, deadline)
        if self._timer_at is None or due < self._timer_at:
            self._timer_at, self._timer_deadline = due, deadline
            self.heap.at(due, self._wake, self._on_timer, (due,))

    def clock_changed(self) -> None:
        """Reschedule the core's deadline after a clock change."""
        self._timer_at = None
        self._arm()

    def _on_timer(self, at: int) -> None:
        if self._timer_at != at:
            return
        self._timer_at = None
        deadline = self.raft.next_deadline()
        if deadline is not None and deadline <= self.local_now():
            self._spins = self._spins + 1 if self._spun_at == at else 0
            self._spun_at = at
            if self._spins > MAX_SPINS:
                raise Violation("liveness", f"{self.identity} spins on an expired deadline")
            self.poll()
        else:
            self._arm()

    # Disk writes

    def _start_write(self, lane: WriteLane) -> None:
        transaction = lane.begin()
        if transaction is not None:
            self.unwritten[lane] = transaction
            latency = 100 + self.rng.exponential(self.plan.disk_us) + self.disk.faults.slow_us
            self.call_later(latency, self._write, lane, transaction)

    def _collect(self) -> None:
        self._collects_soon = False
        self.replica.state_lane.collect()
        self._execute(())

    def _write(self, lane: WriteLane, transaction: Transaction) -> None:
        del self.unwritten[lane]  # nothing has been written yet
        self.maybe_crash("write")
        try:
            self.disk.commit(transaction.batch, self.rng)
        except StorageError as error:
            self.fired[f"disk.{error}"] += 1
            lane.fail(error)
            if lane.full is None:
                self._execute(())
            else:
                self.call_later(DISK_FULL_RETRY_US, self._start_write, lane)
            return
        self.observer.synced(transaction.ticket)
        self.maybe_crash("sync")
        replica = self.replica
        self._execute(replica.log_synced() if lane is replica.log_lane else replica.state_synced())

    # Applying

    def _apply(self) -> None:
        self._applies_soon = False
        if not self.replica.can_apply:
            return
        orders = self.replica.apply_some()
        self.observer.applied(self.replica.applied)
        self.maybe_crash("apply")
        self._execute(orders)

    # `graft.raft.driver.state_machine.StateMachine`, with bytes as commands

    @property
    def is_urgent(self) -> bool:
        return False

    def encode(self, command: bytes) -> bytes:
        return command

    def decode(self, data: bytes) -> bytes:
        return data

    def apply(self, index: int, command: bytes) -> tuple[int, bool]:
        """Apply a command, and return its index and result."""
        self.observer.applied(index, command)
        answer = self.registers.apply(command)
        self.ledger.record_state(index, self.registers.state_hash, self.identity)
        return index, answer

    def preview(self) -> tuple[list[tuple[str, bytes, bytes | None]], list[Any]]:
        return self.drain(), []

    def drain(self) -> list[tuple[str, bytes, bytes | None]]:
        changes, self.registers.changes = self.registers.changes, []
        return changes

    def dispatch(self, batch: list[tuple[int, bool]]) -> None:
        """Do nothing: registers have no effects."""

    def reset(self) -> None:
        self.fired["snapshot.installed"] += 1
        self.registers = self._load()
        self.watch.applied = self.image.applied
        self.ledger.record_state(self.image.applied, self.registers.state_hash, self.identity)

    def _load(self) -> Registers:
        registers = Registers(self.context.decoded)
        registers.read_rows(self.image.scan(REGISTERS), self.image.scan(ANSWERS))
        return registers
