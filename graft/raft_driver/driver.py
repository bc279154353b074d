"""The driver of Raft: propose -> persist -> apply. In a cluster of one it has one voter.

This is the half that does I/O: it pumps a `Replica` with Trio. A *look* (`_look`) does everything that needs no
waiting: it tells the core what arrived and what was proposed, sends messages, applies a slice of committed entries, and
writes the transaction if the disk is fast. The task that reads a message from a socket looks at once, and so answers
it.

Three loops do the rest. The *pump* looks when no other task does. Two *writers* wait for the disk, one for the log and
one for the state, while a leader goes on sending, counting answers and applying. Decisions belong in `graft.raft`,
rules about order in `replica`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, Final, Generic, TypeVar

import outcome
import trio
from attrs import evolve

from graft import raft
from graft.engine import Applied
from graft.engine.commands import CLUSTER_VERSION
from graft.errors import StorageError, StoreFormatUnknown, StoreFull, SyncFailed
from graft.interfaces import Clock, Entropy, Histogram, Instruments, Snapshots, Store, Transport
from graft.observability.instruments import UNMEASURED
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.messages import Message
from graft.raft_driver.commit_news import CommitNews
from graft.raft_driver.founding import Founding, open_member
from graft.raft_driver.lateness import Lateness
from graft.raft_driver.orders import BlockingCall, Order, ReportStarved, SendMessages
from graft.raft_driver.overlay import Overlay
from graft.raft_driver.proposals import Done, Refused
from graft.raft_driver.replica import Replica
from graft.raft_driver.requests import StateRead
from graft.raft_driver.scrub import Scrub
from graft.raft_driver.state_machine import StateMachine
from graft.raft_driver.syncing import Syncer
from graft.raft_driver.turns import Transaction
from graft.raft_driver.writer import Writer

MAX_ENTRY_BYTES: Final = 16 << 20  # of one entry there, for example a plan of ten thousand nodes
FLUSH_SECONDS: Final = 0.25  # state changes gather so long: that much is applied again after a crash
FLUSH_BYTES: Final = 8 << 20  # or until there are so many
CLOSE_SECONDS: Final = 30.0

COMMIT_SECONDS = Histogram(
    "graft_commit_seconds",
    "From a proposal on this member until it was applied here.",
    (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10),
)
TURN_ENTRIES = Histogram(
    "graft_turn_entries", "Entries that one turn of the log wrote.", (0, 1, 4, 16, 64, 256, 1024, 4096)
)

T = TypeVar("T")


class _Answer(Generic[T]):
    """The answer that one task waits for."""

    def __init__(self) -> None:
        self._ready = trio.Event()
        self._answer: outcome.Outcome[T]

    def done(self, value: T) -> None:
        self._answer = outcome.Value(value)
        self._ready.set()

    def refused(self, error: Exception) -> None:
        self._answer = outcome.Error(error)
        self._ready.set()

    async def wait(self) -> T:
        await self._ready.wait()
        return self._answer.unwrap()


class RaftDriver:
    """`run` is the loop; `propose` may be called before it starts: in a cluster of one proposals wait for it.

    `overlay` holds the newest state changes that are not in the store yet: read it before the store.
    `founding`: what an empty store becomes. `config` is for all but the ids. Without a `transport` messages go nowhere,
    without `snapshots` none are made or taken; with a transport, a full disk is waited for.
    """

    def __init__(
        self,
        store: Store,
        machine: StateMachine,
        founding: Founding,
        clock: Clock,
        entropy: Entropy,
        *,
        config: raft.Config | None = None,
        transport: Transport | None = None,
        snapshots: Snapshots | None = None,
    ) -> None:
        self._clock, self._transport = clock, transport
        self.identity, recovered = open_member(store, founding, entropy, snapshots)
        if config is None:
            config = raft.Config(
                id=founding.member,
                retain_entries=0,  # nobody is behind
                purge_step_entries=1,
                max_entry_bytes=MAX_ENTRY_BYTES,
                max_version=CLUSTER_VERSION,
            )
        config = evolve(config, id=founding.member, incarnation=self.identity.incarnation)
        self._core = raft.Raft(config, recovered, entropy.u64, clock.monotonic())
        self._replica = Replica(
            self._core,
            store,
            machine,
            clock,
            snapshots=snapshots,
            entropy=entropy,
            poll=trio.from_thread.check_cancelled,
            waits_for_room=transport is not None,
        )
        self._log = Writer(self._replica.log_turns, Syncer(store, clock), self._log_synced)
        self._state = Writer(self._replica.state_turns, Syncer(store, clock, aside=True), self._state_synced)
        self._scrub = Scrub(store, self.report_damage, lambda: self.is_alone)
        self._news = CommitNews(clock)
        self._looks = self._runs = False
        self._before_look: Callable[[], None] | None = None
        self._context = copy_context()
        self._problem: BaseException | None = None  # what a look met in somebody else's task
        self._role_changed = trio.Event()
        self._alarm = trio.Event()  # for the pump
        self._dirty = trio.Event()  # set when there are state changes to write
        self._earlier = trio.Event()  # for the clock: the deadline came closer
        self._rings_at = math.inf  # when the clock wakes
        self.on_forgotten: Callable[[fx.ReportForgotten], None] = lambda effect: None  # while this member leads
        self.on_starved: Callable[[float], None] = lambda seconds: None
        self.on_state_written: Callable[[], None] = lambda: None
        self.instruments: Instruments = UNMEASURED

    # What is known here

    @property
    def applied(self) -> int:
        return self._replica.applied

    @property
    def overlay(self) -> Overlay:
        return self._replica.overlay

    @property
    def lateness(self) -> Lateness:
        return self._replica.lateness

    @property
    def version(self) -> int:
        """The cluster's version. Commands that came with a newer one must not be proposed yet."""
        return self._core.state.version

    def refuse_newer(self) -> None:
        """Before anything of the state is read: raises StoreFormatUnknown if this program is too old for it."""
        state = self._core.state
        if state.version > state.config.max_version:
            hint = "use the version of Graft that ran here last, or a newer one"
            raise StoreFormatUnknown(state.stopped, hint=hint)

    @property
    def full(self) -> StoreFull | None:
        """The error of the last write, while this member waits for free disk space; else None."""
        return self._replica.log_turns.full or self._replica.state_turns.full

    @property
    def leads(self) -> bool:
        return self._replica.leads

    @property
    def leader(self) -> str | None:
        """The leader, as far as this member knows."""
        return self._core.state.leader

    @property
    def term(self) -> int:
        return self._core.state.term

    @property
    def configuration(self) -> raft.Configuration:
        """The members, as far as this member knows. Cheap; `status` collects facts about every follower."""
        return self._core.state.view.configuration

    @property
    def is_alone(self) -> bool:
        """Whether this member is the only voter."""
        return self._replica.is_alone

    def status(self) -> raft.Status:
        return self._core.status()

    async def wait_role(self) -> None:
        """Return when this member's role or term has changed, or the leader that it knows."""
        await self._role_changed.wait()

    def when_applied(self, index: int, reached: Callable[[], None], refused: Refused) -> None:
        """Call `reached` when this member has applied the log up to `index`, or `refused` when it stops before."""
        self._replica.when_applied(index, reached, refused)

    async def wait_applied(self, index: int) -> None:
        """Return when this member has applied the log up to `index`. Raises Rejected when it stops."""
        if self._replica.applied >= index:  # a task that waits for nothing would still cost each command a turn
            return
        answer = _Answer[None]()
        self._replica.when_applied(index, partial(answer.done, None), answer.refused)
        await answer.wait()

    # What others ask of this member

    def object_with(self, objection: Callable[[Any], Exception | None]) -> None:
        """`objection(command)` may refuse a client's command before it is proposed here."""
        self._replica.objection = objection

    def propose(
        self, command: Any, done: Done | None = None, refused: Refused | None = None, *, is_last: bool = False
    ) -> None:
        """See `Replica.propose`. `is_last`: no other work is under way, so nothing is gained by waiting for the end of
        this turn of Trio's loop."""
        began = self._clock.monotonic()

        def applied(result: Applied) -> None:
            self.instruments.observe(COMMIT_SECONDS, self._clock.monotonic() - began)
            if done is not None:
                done(result)

        self._replica.propose(command, applied, refused)
        if self._looks:
            return  # the look takes it along
        if is_last:
            self._look_here(is_idle=self.is_alone)
        else:
            self._alarm.set()

    def before_next_look(self, call: Callable[[], None]) -> None:
        """Have a look soon, and call `call` first: what it proposes is written with that look. It takes the place of
        one that waits."""
        self._before_look = call
        self._alarm.set()

    def receive(self, *messages: Message) -> None:
        """Take messages of other members. Call it on the Trio thread. It does not wait, but may write to the disk."""
        self._replica.receive(messages)
        self._look_here()

    def tell_commit(self, member: str) -> None:
        """`member` waits for what this one has just applied. A leader lets it know at once (`commit_news`)."""
        if self.leads and member != self._core.state.id:
            self._transmit(self._news.hurry(member, self._replica.applied))

    def _post(self, event: ev.Event) -> None:
        self._replica.post(event)
        self._alarm.set()

    async def read(self, look: Callable[[], T], *, lease: bool = False, patient: bool = False) -> T:
        """What `look` sees in a state that holds everything that was acknowledged before the call (linearizable).

        `lease`: where the configuration allows it, the leader answers without asking the others. `patient`: it has time
        until the leader's next heartbeats, and costs none of its own. Raises Rejected.
        """
        answer = _Answer[outcome.Outcome[T]]()
        read = StateRead(partial(outcome.capture, look), answer.done, answer.refused, lease, patient)
        self._replica.read(read)
        self._alarm.set()
        try:
            return (await answer.wait()).unwrap()
        finally:
            read.is_wanted = False

    async def read_index(self, *, lease: bool = False, patient: bool = False) -> int:
        """Return when this member's state holds everything that was acknowledged before the call. For the rest see
        `read`."""
        return await self.read(lambda: self._replica.applied, lease=lease, patient=patient)

    async def _request(self, event: Callable[[int], ev.Event]) -> None:
        answer = _Answer[None]()
        self._replica.request(event, answer.done, answer.refused)
        self._alarm.set()
        await answer.wait()

    async def change_members(self, *changes: ev.MembershipChange) -> None:
        """Return when the new configuration is in force. Raises Rejected, with a word of `AnswerRequest` as reason."""
        await self._request(lambda number: ev.MembershipChangeRequested(number, changes))

    async def transfer_leadership(self, target: str | None = None) -> None:
        await self._request(lambda number: ev.TransferRequested(number, target))

    async def raise_version(self, version: int) -> None:
        await self._request(lambda number: ev.VersionRequested(number, version))

    async def recover_quorum(self, configuration: raft.Configuration) -> None:
        """The operator says that the majority is lost for ever; see `QuorumRecoveryRequested`."""
        await self._request(lambda number: ev.QuorumRecoveryRequested(number, configuration))

    def campaign(self) -> None:
        self._post(ev.CampaignRequested())

    def compact(self, index: int) -> None:
        self._post(ev.CompactionRequested(index))

    def report_damage(self, index: int) -> None:
        """The stored entry at `index` fails its checksum: it is fetched from others. The scrub tells this."""
        self._post(ev.CorruptionFound(index))

    # Running

    def replay(self) -> None:
        """See `Replica.replay`: the state is what it was before the last process ended. `run` may start then."""
        self._replica.replay()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled, then write one last turn, which leaves nothing to replay.

        Raises what the store raises: a store that cannot be written to must stop everything at once.
        """
        try:
            async with trio.open_nursery() as self._nursery:
                self._carry_out(self._replica.start())
                self._dirty.set()  # what was replayed
                for task in (self._pump, self._ring, self._flush, self._scrub.run, self._state.run):
                    self._nursery.start_soon(task)
                task_status.started()
                self._runs = True
                await self._log.run()
        finally:
            self._runs = False
            self._transmit(self._news.release())
            self._replica.stop()
            with trio.move_on_after(CLOSE_SECONDS, shield=True):
                await self._write_last()

    async def _write_last(self) -> None:
        """Leave nothing to replay, and a short log."""
        log, state = self._replica.log_turns, self._replica.state_turns
        if log.is_free and log.is_due:
            await self._log.write()
        state.collect()
        while state.is_free and state.is_due:
            await self._state.write()
            state.collect()  # what was applied after the changes that were collected before
        if log.is_free and log.is_due:
            await self._log.write()

    # Orders

    def _carry_out(self, orders: Sequence[Order]) -> None:
        for order in orders:
            _DO[type(order)](self, order)
        if self._deadline < self._rings_at:
            self._earlier.set()

    def _send(self, order: SendMessages) -> None:
        self._transmit(self._news.pass_on(order.messages))

    def _transmit(self, messages: Sequence[Message]) -> None:
        if messages and self._transport is not None:
            self._transport.send(*messages)

    def _call_soon(self, order: BlockingCall) -> None:
        self._nursery.start_soon(self._call, order)

    async def _call(self, order: BlockingCall) -> None:
        try:
            result = await trio.to_thread.run_sync(order.run)
        except StorageError as error:
            order.failed(error)
        else:
            order.done(result)
        self._alarm.set()

    def _report_role(self, order: fx.ReportRole) -> None:
        self._transmit(self._news.release())
        self._role_changed.set()
        self._role_changed = trio.Event()

    def _report_forgotten(self, order: fx.ReportForgotten) -> None:
        self.on_forgotten(order)

    def _report_starved(self, order: ReportStarved) -> None:
        self.on_starved(order.seconds)

    def _stop(self, order: fx.Stop) -> None:
        raise SyncFailed(f"this member has to stop: {order.reason}", hint="see `graft doctor`")

    # Looking

    def _look(self, *, is_idle: bool = False) -> None:
        """Process everything that arrived, apply committed entries, and write if the disk is fast.

        A leader applies first, so that what follows shares the write. A follower writes first: its leader waits.
        """
        self._looks = True
        try:
            if (call := self._before_look) is not None:
                self._before_look = None
                call()
            self._carry_out(self._replica.look())
            if self._replica.leads:
                self._apply()
                self._write_here(is_idle)
            elif not self._write_here(is_idle):  # a write is followed by an apply
                self._apply()
        finally:
            self._looks = False
        self._go_on()

    def _write_here(self, is_idle: bool) -> bool:
        return self._replica.log_turns.writes.is_due and self._log.write_here(is_idle=is_idle)

    def _go_on(self) -> None:
        """Wake whoever has something to do."""
        self._log.look()
        self._state.look()
        if self._has_more:
            self._alarm.set()

    def _apply(self) -> None:
        if self._replica.can_apply:
            self._carry_out(self._replica.apply_some())
            if self._replica.state_turns.is_behind:
                self._dirty.set()
            if self._replica.overlay.next_bytes > FLUSH_BYTES:
                self._replica.state_turns.collect()

    def _log_synced(self, transaction: Transaction) -> None:
        self.instruments.observe(TURN_ENTRIES, len(transaction.turn.entries))
        self._carry_out(self._replica.log_synced())
        self._apply()
        if not self._looks:  # a look ends with it
            self._go_on()

    def _state_synced(self, transaction: Transaction) -> None:
        self._carry_out(self._replica.state_synced())
        self.on_state_written()
        self._go_on()

    def _look_here(self, *, is_idle: bool = False) -> None:
        """Look in the task that brought something. An error is kept for the pump: that task did not cause it. What
        begins here must not find that task's context variables."""
        if self._looks or not self._runs:
            self._alarm.set()
            return
        try:
            self._context.run(self._look, is_idle=is_idle)
        except Exception as error:
            self._problem, self._runs = error, False
            self._alarm.set()

    @property
    def _has_more(self) -> bool:
        return self._replica.has_more or self._replica.can_apply or self._before_look is not None

    async def _pump(self) -> None:
        """Look when `_alarm` is set, and once per turn of Trio's loop while there is more to do."""
        while True:
            if self._has_more:
                await trio.lowlevel.checkpoint()
            else:
                self._alarm = trio.Event()
                await self._alarm.wait()
            if self._problem is not None:
                raise self._problem
            self._look()

    async def _ring(self) -> None:
        """Look when the core's deadline has come, and measure now and then how late this loop is: the first look after
        a delay reports it to the core. Most deadlines move away before they come, which costs nothing here."""
        while True:
            if self._news.due <= self._clock.monotonic():
                self._transmit(self._news.release())
            if self.lateness.is_starved or self._deadline <= self._clock.monotonic():
                self._look_here()
            self.lateness.beat()
            now, deadline = self._clock.monotonic(), self._deadline
            if deadline <= now:  # something else looks, or nothing does any more
                await trio.lowlevel.checkpoint()
                continue
            self._earlier, self._rings_at = trio.Event(), min(deadline, now + self.lateness.interval)
            with trio.move_on_after(self._rings_at - now):
                await self._earlier.wait()

    @property
    def _deadline(self) -> float:
        """Of the core, or of news that is held; by the clock."""
        deadline = self._core.next_deadline()
        return self._news.due if deadline is None else min(deadline, self._news.due)

    # The state

    async def _flush(self) -> None:
        """Have state changes written from time to time. A timeout at every change would cost more."""
        while True:
            await self._dirty.wait()
            await trio.sleep(FLUSH_SECONDS)
            self._replica.state_turns.collect()
            self._go_on()
            if not self._replica.state_turns.is_behind:
                self._dirty = trio.Event()


_DO: Final[dict[type, Callable[[RaftDriver, Any], None]]] = {
    SendMessages: RaftDriver._send,
    BlockingCall: RaftDriver._call_soon,
    fx.ReportRole: RaftDriver._report_role,
    fx.ReportForgotten: RaftDriver._report_forgotten,
    ReportStarved: RaftDriver._report_starved,
    fx.Stop: RaftDriver._stop,
}
