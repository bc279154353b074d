"""The Trio driver for Raft, which performs the I/O for a `Replica`: propose, persist, apply.

A *poll* (`_poll`) does all work that needs no waiting: it feeds events to the core, sends messages, applies a slice of
entries, and writes inline if the disk is fast. A task that receives a message polls immediately; otherwise the pump
task does. Two writer tasks wait for the disk, one for the log and one for the state, while polling continues.

Protocol decisions belong in `graft.raft`, and ordering rules in `replica`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, Final

import outcome
import trio
from attrs import evolve

from graft import raft
from graft.engine import Applied
from graft.engine.commands import CLUSTER_VERSION
from graft.errors import StorageError, StoreCorrupt, StoreFormatUnknown, StoreFull, SyncFailed
from graft.interfaces import Clock, Entropy, Histogram, Instruments, Snapshots, Store, Transport
from graft.observability.instruments import NULL_INSTRUMENTS
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft.driver.actions import Action, BlockingCall, ReportStarved, SendMessages
from graft.raft.driver.bootstrap import Founding, open_member
from graft.raft.driver.lanes import Transaction
from graft.raft.driver.loop_lag import LagMonitor
from graft.raft.driver.overlay import Overlay
from graft.raft.driver.proposals import ErrorCallback, Merge, ResultCallback
from graft.raft.driver.replica import Replica
from graft.raft.driver.requests import StateRead
from graft.raft.driver.state_machine import StateMachine
from graft.raft.driver.syncer import Syncer, Writer
from graft.raft.messages import AppendEntries, Heartbeat, Message, ReadIndexReply

HOLD_SECONDS: Final = 0.01

SCRUB_ENTRIES: Final = 512
SCRUB_BYTES: Final = 4 << 20
SCRUB_SECONDS: Final = 2.0

MAX_ENTRY_BYTES: Final = 16 << 20  # fits a plan with ten thousand nodes
FLUSH_SECONDS: Final = 0.25  # state flush interval, which bounds the replay after a crash
FLUSH_BYTES: Final = 8 << 20  # flush early at this size
CLOSE_SECONDS: Final = 30.0

COMMIT_SECONDS = Histogram(
    "graft_commit_seconds",
    "Time from a proposal on this member until it is applied here.",
    (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10),
)
SYNC_SECONDS = Histogram(
    "graft_store_sync_seconds",
    "Time to sync a write batch of the `log` or the `state` to disk.",
    (0.00025, 0.0005, *COMMIT_SECONDS.bounds),
    ("part",),
)
BATCH_ENTRIES = Histogram("graft_turn_entries", "Entries per log write batch.", (0, 1, 4, 16, 64, 256, 1024, 4096))


STANDALONE_CONFIG: Final = raft.Config(
    id="standalone",  # replaced with the member's
    retain_entries=0,  # there are no followers
    purge_step_entries=1,
    max_entry_bytes=MAX_ENTRY_BYTES,
    max_version=CLUSTER_VERSION,
)


class CommitNotices:
    """A filter that holds messages that only announce a commit index, in case an append can carry it instead.

    All outgoing messages pass through it. Call `release` at monotonic time `due`.

    Invariant: a notice is held for at most HOLD_SECONDS, and no other message to its follower overtakes it.

    A notice costs nearly as much as an entry, and would be half of all traffic for sequential commands (decision
    27). Raft tolerates arbitrary message delays, so safety does not depend on this filter.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._held: dict[str, Heartbeat] = {}  # by follower
        self._awaited: dict[str, int] = {}  # follower -> unannounced index that it is waiting for
        self.due = math.inf

    def coalesce(self, messages: Iterable[Message]) -> list[Message]:
        """Hold back commit notices and return the messages to send now."""
        outgoing: list[Message] = []
        for message in messages:
            target = message.target
            held = self._held.pop(target, None)
            if type(message) is Heartbeat and not message.round and target not in self._awaited:
                self._held[target] = message
                continue
            if isinstance(message, ReadIndexReply) and message.index:  # the read waits for this index
                self._await(target, message.index)
            commit = message.commit if isinstance(message, (AppendEntries, Heartbeat)) else 0
            if held is not None and held.commit > commit:
                outgoing.append(held)
            outgoing.append(message)
            if self._awaited.get(target, math.inf) <= commit:
                del self._awaited[target]
        self.due = min(self.due, self._clock.monotonic() + HOLD_SECONDS) if self._held else math.inf
        return outgoing

    def expedite(self, follower: str, index: int) -> list[Message]:
        """Stop delaying notices until `follower` learns that `index` is committed. Return the messages to send."""
        self._await(follower, index)
        held = self._held.pop(follower, None)
        return self.coalesce(() if held is None else (held,))

    def _await(self, follower: str, index: int) -> None:
        self._awaited[follower] = max(index, self._awaited.get(follower, 0))

    def release(self) -> list[Message]:
        """Return and clear all held notices."""
        held, self._held, self.due = self._held, {}, math.inf
        return list(held.values())


class Scrubber:
    """A log scrubber that calls `report` on the Trio thread with each corrupt index, once per pass.

    It pauses while `is_idle()` is true, meaning that no peer could supply a good copy.

    Unread entries can rot unnoticed for months. One batch is read in a thread every SCRUB_SECONDS, so a pass over
    10,000 retained entries takes 40 s at about 0.01% of a CPU, or longer if they are large. See `graft.raft.repair`.
    """

    def __init__(self, store: Store, report: Callable[[int], None], is_idle: Callable[[], bool]) -> None:
        self._store, self._report, self._is_idle = store, report, is_idle
        self._next = 0

    async def run(self) -> None:
        """Run until cancelled. Storage errors other than a corrupt entry propagate and stop the member."""
        while True:
            await trio.sleep(SCRUB_SECONDS)
            if not self._is_idle():
                await self._step()

    async def _step(self) -> None:
        """Check the next batch, wrapping around at the end of the log."""
        bounds = self._store.bounds()
        if not bounds.first <= self._next <= bounds.last:
            self._next = bounds.first
        last, damaged = await trio.to_thread.run_sync(self._read, self._next)
        for index in damaged:
            self._report(index)
        self._next = last + 1

    def _read(self, first: int) -> tuple[int, list[int]]:
        """Return the last index of the batch starting at `first`, and the indexes of its corrupt entries."""
        last = first + SCRUB_ENTRIES - 1
        try:
            entries = self._store.entries(first, last, SCRUB_BYTES)
        except StoreCorrupt:
            return last, self._store.damaged(first, last)
        return entries[-1].index if entries else last, []


class _Future[T]:
    """A one-shot result that a single task awaits."""

    def __init__(self) -> None:
        self._ready = trio.Event()
        self._outcome: outcome.Outcome[T]

    def set_result(self, value: T) -> None:
        self._outcome = outcome.Value(value)
        self._ready.set()

    def set_error(self, error: Exception) -> None:
        self._outcome = outcome.Error(error)
        self._ready.set()

    async def wait(self) -> T:
        await self._ready.wait()
        return self._outcome.unwrap()


class RaftDriver:
    """A Raft member running on Trio. In a single-member cluster, proposals made before `run` are queued.

    Read `overlay` before the store, because it holds state changes that are not yet written.

    `founding` initializes an empty store, and the ids in `config` are ignored. Without `snapshots`, none are exported
    or installed. Without a `transport`, messages are dropped and a full disk is fatal.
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
        config = evolve(config or STANDALONE_CONFIG, id=founding.member, incarnation=self.identity.incarnation)
        self._core = raft.Raft(config, recovered, entropy.u64, clock.monotonic())
        self._replica = Replica(
            self._core,
            store,
            machine,
            clock,
            snapshots=snapshots,
            entropy=entropy,
            poll=trio.from_thread.check_cancelled,
            waits_for_space=transport is not None,
        )
        self._log = Writer(self._replica.log_lane, Syncer(store, clock), self._log_synced)
        self._state = Writer(self._replica.state_lane, Syncer(store, clock, background=True), self._state_synced)
        self._scrub = Scrubber(store, self.report_damage, lambda: self.is_alone)
        self._notices = CommitNotices(clock)
        self._is_polling = self._is_running = False
        self._before_poll: Callable[[], None] | None = None
        self._context = copy_context()
        self._error: BaseException | None = None  # raised by a poll in another task
        self._role_changed = trio.Event()
        self._wakeup = trio.Event()  # wakes the pump
        self._dirty = trio.Event()  # set when there are state changes to write
        self._deadline_moved = trio.Event()  # wakes the timer task
        self._timer_due = math.inf
        self.on_forgotten: Callable[[fx.ReportForgotten], None] = lambda effect: None  # called only on the leader
        self.on_starved: Callable[[float], None] = lambda seconds: None
        self.on_state_written: Callable[[], None] = lambda: None
        self.instruments: Instruments = NULL_INSTRUMENTS

    @property
    def applied(self) -> int:
        return self._replica.applied

    @property
    def overlay(self) -> Overlay:
        return self._replica.overlay

    @property
    def lateness(self) -> LagMonitor:
        return self._replica.lag_monitor

    @property
    def version(self) -> int:
        """The cluster version. Commands introduced by a later version must not be proposed."""
        return self._core.state.version

    def refuse_newer(self) -> None:
        """Raise StoreFormatUnknown if this release is too old for the store. Call this before reading any state."""
        state = self._core.state
        if state.version > state.config.max_version:
            hint = "use the version of Graft that last used this directory, or a newer one"
            raise StoreFormatUnknown(state.stopped, hint=hint)

    @property
    def full(self) -> StoreFull | None:
        """The last write error while waiting for disk space, otherwise None."""
        return self._replica.log_lane.full or self._replica.state_lane.full

    @property
    def leads(self) -> bool:
        return self._replica.is_leader

    @property
    def leader(self) -> str | None:
        return self._core.state.leader

    @property
    def term(self) -> int:
        return self._core.state.term

    @property
    def configuration(self) -> raft.Configuration:
        """The latest known membership. Cheaper than `status`, which inspects every follower."""
        return self._core.state.view.configuration

    @property
    def is_alone(self) -> bool:
        return self._replica.is_sole_voter

    def status(self) -> raft.Status:
        return self._core.status()

    async def wait_role(self) -> None:
        """Wait until the role, term or known leader changes."""
        await self._role_changed.wait()

    def when_applied(self, index: int, reached: Callable[[], None], refused: ErrorCallback) -> None:
        """Register a callback for when `index` is applied, and one for if the member stops first."""
        self._replica.when_applied(index, reached, refused)

    def object_with(self, objection: Callable[[Any], Exception | None]) -> None:
        """Install a check that can reject a client's command, by returning an error, before it is proposed."""
        self._replica.admission_check = objection

    def merge_with(self, merge: Merge) -> None:
        """Install a function that can merge the proposals that wait for the log at the same time."""
        self._replica.merge = merge

    def propose(
        self,
        command: Any,
        done: ResultCallback | None = None,
        refused: ErrorCallback | None = None,
        *,
        is_last: bool = False,
    ) -> None:
        """Propose a command; see `Replica.propose`. Set `is_last` if no other work could share its write batch."""
        started = self._clock.monotonic()

        def applied(result: Applied) -> None:
            self.instruments.observe(COMMIT_SECONDS, self._clock.monotonic() - started)
            if done is not None:
                done(result)

        self._replica.propose(command, applied, refused)
        if self._is_polling:
            return  # the current poll picks it up
        if is_last:
            self._poll_inline(is_idle=self.is_alone)
        else:
            self._wakeup.set()

    def before_next_poll(self, call: Callable[[], None]) -> None:
        """Schedule a poll and run `call` first, so that its proposals share the write. Replaces any pending call."""
        self._before_poll = call
        self._wakeup.set()

    def receive(self, *messages: Message) -> None:
        """Handle messages from peers. Call this on the Trio thread; it never yields, but may write to disk."""
        self._replica.receive(messages)
        self._poll_inline()

    def notify_commit(self, member: str) -> None:
        """Send the commit index without delay to a follower that is waiting for it (see `CommitNotices`)."""
        if self.leads and member != self._core.state.id:
            self._transmit(self._notices.expedite(member, self._replica.applied))

    def _post(self, event: ev.Event) -> None:
        self._replica.post(event)
        self._wakeup.set()

    async def read[T](self, query: Callable[[], T], *, lease: bool = False, patient: bool = False) -> T:
        """Run `query` as a linearizable read and return its result. See `StateRead`. Raises Rejected."""
        future = _Future[outcome.Outcome[T]]()
        read = StateRead(partial(outcome.capture, query), future.set_result, future.set_error, lease, patient)
        self._replica.read(read)
        self._wakeup.set()
        try:
            return (await future.wait()).unwrap()
        finally:
            read.is_wanted = False

    async def read_index(self, *, lease: bool = False, patient: bool = False) -> int:
        """Wait until the local state includes every previously acknowledged write, and return its index."""
        return await self.read(lambda: self._replica.applied, lease=lease, patient=patient)

    async def _request(self, event: Callable[[int], ev.Event]) -> None:
        future = _Future[None]()
        self._replica.request(event, future.set_result, future.set_error)
        self._wakeup.set()
        await future.wait()

    async def change_members(self, *changes: ev.MembershipChange) -> None:
        """Change the membership and wait for the commit. Raises Rejected with a reason from `AnswerRequest`."""
        await self._request(lambda number: ev.MembershipChangeRequested(number, changes))

    async def transfer_leadership(self, target: str | None = None) -> None:
        await self._request(lambda number: ev.TransferRequested(number, target))

    async def raise_version(self, version: int) -> None:
        await self._request(lambda number: ev.VersionRequested(number, version))

    async def recover_quorum(self, configuration: raft.Configuration) -> None:
        """Force a single-voter cluster after permanent quorum loss. See `QuorumRecoveryRequested`."""
        await self._request(lambda number: ev.QuorumRecoveryRequested(number, configuration))

    def campaign(self) -> None:
        self._post(ev.CampaignRequested())

    def compact(self, index: int, *, force: bool = False) -> None:
        """Purge the log up to `index`, except what responsive followers still need. `force` purges that too."""
        self._post(ev.CompactionRequested(index, force))

    def compaction_limit(self, index: int) -> int:
        """Return the highest index, up to `index`, that the followers allow `compact` to reach."""
        return self._core.compaction_limit(index)

    def report_damage(self, index: int) -> None:
        """Report that the stored entry at `index` fails its checksum, so that it is repaired from a peer."""
        self._post(ev.CorruptionFound(index))

    def replay(self) -> None:
        """Restore the state from before the last shutdown, ahead of `run`. See `Replica.replay`."""
        self._replica.replay()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled, then flush. Storage errors propagate, because a member that cannot write must stop."""
        try:
            async with trio.open_nursery() as self._nursery:
                self._execute(self._replica.start())
                self._dirty.set()  # flush any replayed changes
                for task in (self._pump, self._run_timer, self._flush, self._scrub.run, self._state.run):
                    self._nursery.start_soon(task)
                task_status.started()
                self._is_running = True
                await self._log.run()
        finally:
            self._is_running = False
            self._transmit(self._notices.release())
            self._replica.stop()
            with trio.move_on_after(CLOSE_SECONDS, shield=True):
                await self._final_flush()

    async def _final_flush(self) -> None:
        """Flush the log and state, then purge, so that the next start has nothing to replay."""
        log, state = self._replica.log_lane, self._replica.state_lane
        if log.is_free and log.is_due:
            await self._log.write()
        state.collect()
        while state.is_free and state.is_due:
            await self._state.write()
            state.collect()  # changes applied since the previous batch was collected
        if log.is_free and log.is_due:
            await self._log.write()

    def _execute(self, actions: Sequence[Action]) -> None:
        for action in actions:
            _HANDLERS[type(action)](self, action)
        if self._deadline < self._timer_due:
            self._deadline_moved.set()

    def _send(self, action: SendMessages) -> None:
        self._transmit(self._notices.coalesce(action.messages))

    def _transmit(self, messages: Sequence[Message]) -> None:
        if messages and self._transport is not None:
            self._transport.send(*messages)

    def _call_soon(self, action: BlockingCall) -> None:
        self._nursery.start_soon(self._call, action)

    async def _call(self, action: BlockingCall) -> None:
        try:
            result = await trio.to_thread.run_sync(action.run)
        except StorageError as error:
            action.failed(error)
        else:
            action.done(result)
        self._wakeup.set()

    def _report_role(self, action: fx.ReportRole) -> None:
        self._transmit(self._notices.release())
        self._role_changed.set()
        self._role_changed = trio.Event()

    def _report_lost_entries(self, action: fx.ReportForgotten) -> None:
        self.on_forgotten(action)

    def _report_starved(self, action: ReportStarved) -> None:
        self.on_starved(action.seconds)

    def _stop(self, action: fx.Stop) -> None:
        raise SyncFailed(f"this member must stop: {action.reason}", hint="see `graft doctor`")

    def _poll(self, *, is_idle: bool = False) -> None:
        """Process pending events, apply committed entries, and write if the disk is fast.

        A leader applies first, so that follow-up proposals share the write. A follower writes first, because its leader
        is waiting.
        """
        self._is_polling = True
        try:
            if (call := self._before_poll) is not None:
                self._before_poll = None
                call()
            self._execute(self._replica.poll())
            if self._replica.is_leader:
                self._apply()
                self._write_inline(is_idle)
            elif not self._write_inline(is_idle):  # a completed write already applies
                self._apply()
        finally:
            self._is_polling = False
        self._wake_tasks()

    def _write_inline(self, is_idle: bool) -> bool:
        return self._replica.log_lane.writes.is_due and self._log.write_inline(is_idle=is_idle)

    def _wake_tasks(self) -> None:
        """Wake the tasks that have work to do."""
        self._log.wake()
        self._state.wake()
        if self._has_more:
            self._wakeup.set()

    def _apply(self) -> None:
        if self._replica.can_apply:
            self._execute(self._replica.apply_some())
            if self._replica.state_lane.is_behind:
                self._dirty.set()
            if self._replica.overlay.next_bytes > FLUSH_BYTES:
                self._replica.state_lane.collect()

    def _log_synced(self, transaction: Transaction) -> None:
        if (seconds := self._log.sync_seconds) is not None:
            self.instruments.observe(SYNC_SECONDS, seconds, "log")
        self.instruments.observe(BATCH_ENTRIES, len(transaction.batch.entries))
        self._execute(self._replica.log_synced())
        self._apply()
        if not self._is_polling:  # a poll does this when it finishes
            self._wake_tasks()

    def _state_synced(self, transaction: Transaction) -> None:
        if (seconds := self._state.sync_seconds) is not None:
            self.instruments.observe(SYNC_SECONDS, seconds, "state")
        self._execute(self._replica.state_synced())
        self.on_state_written()
        self._wake_tasks()

    def _poll_inline(self, *, is_idle: bool = False) -> None:
        """Poll in the calling task, isolated from its context variables. Errors are re-raised in the pump."""
        if self._is_polling or not self._is_running:
            self._wakeup.set()
            return
        try:
            self._context.run(self._poll, is_idle=is_idle)
        except Exception as error:
            self._error, self._is_running = error, False
            self._wakeup.set()

    @property
    def _has_more(self) -> bool:
        return self._replica.has_more or self._replica.can_apply or self._before_poll is not None

    async def _pump(self) -> None:
        """Poll when woken, and once per event loop iteration while work remains."""
        while True:
            if self._has_more:
                await trio.lowlevel.checkpoint()
            else:
                self._wakeup = trio.Event()
                await self._wakeup.wait()
            if self._error is not None:
                raise self._error
            self._poll()

    async def _run_timer(self) -> None:
        """Poll at each deadline, and sample event loop lag. Postponing a deadline, the common case, is free."""
        while True:
            if self._notices.due <= self._clock.monotonic():
                self._transmit(self._notices.release())
            if self.lateness.is_starved or self._deadline <= self._clock.monotonic():
                self._poll_inline()
            self.lateness.beat()
            now, deadline = self._clock.monotonic(), self._deadline
            if deadline <= now:  # another task is polling, or the driver has stopped
                await trio.lowlevel.checkpoint()
                continue
            self._deadline_moved, self._timer_due = trio.Event(), min(deadline, now + self.lateness.interval)
            with trio.move_on_after(self._timer_due - now):
                await self._deadline_moved.wait()

    @property
    def _deadline(self) -> float:
        """The earlier of the core's deadline and the release time of held commit notices."""
        deadline = self._core.next_deadline()
        return self._notices.due if deadline is None else min(deadline, self._notices.due)

    async def _flush(self) -> None:
        """Flush state changes periodically, which is cheaper than setting a timeout on every change."""
        while True:
            await self._dirty.wait()
            await trio.sleep(FLUSH_SECONDS)
            self._replica.state_lane.collect()
            self._wake_tasks()
            if not self._replica.state_lane.is_behind:
                self._dirty = trio.Event()


_HANDLERS: Final[dict[type, Callable[[RaftDriver, Any], None]]] = {
    SendMessages: RaftDriver._send,
    BlockingCall: RaftDriver._call_soon,
    fx.ReportRole: RaftDriver._report_role,
    fx.ReportForgotten: RaftDriver._report_lost_entries,
    ReportStarved: RaftDriver._report_starved,
    fx.Stop: RaftDriver._stop,
}
