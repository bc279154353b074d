"""Ordering guarantees of the sans-I/O replica, driven manually."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from graft import raft
from graft.errors import Rejected, StoreFull, SyncFailed
from graft.interfaces import WriteBatch
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from graft.raft.driver.actions import Action, BlockingCall, SendMessages
from graft.raft.driver.applier import MAX_SLICE_SECONDS, URGENT_SLICE_SECONDS
from graft.raft.driver.bootstrap import Founding, open_member
from graft.raft.driver.hard_state import to_stored
from graft.raft.driver.replica import Replica
from graft.raft.driver.requests import Requests, StateRead
from graft.storage.memory import MemoryStore
from graft.storage.memory_snapshots import MemorySnapshots
from tests.raft.driver.members import Clock, KeyValues, SplitMix64

AB = (raft.RaftMember("a", 1), raft.RaftMember("b", 1))


class Pump:
    """A manual driver for a replica. `sent` lists outgoing messages in order."""

    def __init__(self, id: str, founders: Sequence[raft.RaftMember] = AB, store: MemoryStore | None = None) -> None:
        self.store = store or MemoryStore()
        self.clock = Clock()
        self.clock.stop()
        identity, recovered = open_member(self.store, Founding(id, founders), SplitMix64(1), None)
        config = raft.Config(id=id, incarnation=identity.incarnation)
        core = raft.Raft(config, recovered, SplitMix64(2).u64, self.clock.monotonic())
        self.machine = KeyValues(self.store)
        self.replica = Replica(
            core, self.store, self.machine, self.clock, snapshots=MemorySnapshots(), entropy=SplitMix64(3)
        )
        self.sent: list[ms.Message] = []
        self.replica.replay()
        self.carry_out(self.replica.start())

    def carry_out(self, orders: Sequence[Action]) -> None:
        for order in orders:
            if isinstance(order, SendMessages):
                self.sent += order.messages
            elif isinstance(order, BlockingCall):
                order.done(order.run())

    def poll_with(self, *events: ev.Event) -> None:
        for event in events:
            self.replica.post(event)
        self.carry_out(self.replica.poll())

    def write(self) -> WriteBatch:
        """Commit one write batch."""
        transaction = self.replica.log_lane.begin()
        assert transaction is not None
        self.store.commit(transaction.batch)
        self.carry_out(self.replica.log_synced())
        return transaction.batch

    def lead(self) -> None:
        """Win an election with b's vote."""
        term = self.replica.core.state.term + 1
        self.poll_with(ev.CampaignRequested())
        self.poll_with(ev.MessageReceived(ms.VoteReply("b", "a", 1, term, True, pre_vote=True)))
        self.write()  # its own vote
        self.poll_with(ev.MessageReceived(ms.VoteReply("b", "a", 1, term, True)))
        assert self.replica.is_leader

    def took(self, kind: type[Any]) -> list[Any]:
        messages = [message for message in self.sent if type(message) is kind]
        self.sent.clear()
        return messages


def append(last: int, command: bytes = b"") -> ev.Event:
    """Return an append from a, with entries 1 to `last` of term 1."""
    data = command or KeyValues(MemoryStore()).encode((b"k", b"v"))
    entries = tuple(raft.Entry(index, 1, raft.EntryKind.COMMAND, data) for index in range(1, last + 1))
    return ev.MessageReceived(ms.AppendEntries("a", "b", 1, 1, 0, 0, entries, 0, 1))


def test_append_reply_is_sent_after_sync() -> None:
    b = Pump("b")
    b.poll_with(append(3))
    assert b.took(ms.AppendReply) == []
    batch = b.write()
    assert [entry.index for entry in batch.entries] == [1, 2, 3]
    assert [reply.match for reply in b.took(ms.AppendReply)] == [3]


def test_leader_replicates_before_its_own_sync() -> None:
    a = Pump("a", (raft.RaftMember("a", 1), raft.RaftMember("b", 1)))
    a.lead()
    a.took(ms.AppendEntries)
    a.write()
    reply = ms.AppendReply("b", "a", 1, a.replica.core.state.term, True, 1)
    a.poll_with(ev.MessageReceived(reply))
    a.replica.propose((b"k", b"v"), None, None)
    a.poll_with()
    sent = [entry.index for message in a.took(ms.AppendEntries) for entry in message.entries]
    assert sent == [2]
    assert a.store.bounds().last == 1


def test_writes_coalesce_while_a_batch_is_in_flight() -> None:
    b = Pump("b")
    b.poll_with(append(1))
    under_way = b.replica.log_lane.begin()
    assert under_way is not None
    b.poll_with(append(2))
    b.poll_with(append(4))
    with pytest.raises(AssertionError, match="already in flight"):
        b.replica.log_lane.begin()
    b.store.commit(under_way.batch)
    b.carry_out(b.replica.log_synced())
    assert [reply.match for reply in b.took(ms.AppendReply)] == [1]
    assert [entry.index for entry in b.write().entries] == [2, 3, 4]
    assert max(reply.match for reply in b.took(ms.AppendReply)) == 4


@pytest.mark.parametrize(("is_urgent", "seconds"), [(False, MAX_SLICE_SECONDS), (True, URGENT_SLICE_SECONDS)])
def test_a_slice_of_slow_entries_ends_early(monkeypatch: pytest.MonkeyPatch, is_urgent: bool, seconds: float) -> None:
    """Regression: a member catching up on 256 entries that each opened a map was unresponsive for seconds."""
    b = Pump("b")
    b.poll_with(append(5))
    b.write()
    b.poll_with(ev.MessageReceived(ms.AppendEntries("a", "b", 1, 1, 5, 1, (), 5, 2)))
    started = b.clock.monotonic()
    b.machine.is_urgent = is_urgent
    monkeypatch.setattr(b.clock, "monotonic", lambda: started + len(b.machine.applied) * seconds * 0.6)
    for applied in (2, 4, 5):
        b.carry_out(b.replica.apply_some())
        assert b.replica.applied == applied


def test_full_disk_retries_batch_without_replying() -> None:
    b = Pump("b")
    b.poll_with(append(2))
    refused = b.replica.log_lane.begin()
    b.replica.log_lane.fail(StoreFull("full"))
    assert not b.replica.log_lane.is_free
    assert b.sent == []
    assert b.replica.log_lane.begin() is refused


@pytest.mark.parametrize("is_repairing", [False, True])
def test_purge_overtakes_entries_that_wait_for_its_space(is_repairing: bool) -> None:
    """It must not overtake a repair, whose entry it may remove."""
    b = Pump("b")
    b.poll_with(append(2))
    (stored, _) = b.write().entries
    lane = b.replica.log_lane
    b.replica.state_lane.durable = 2
    b.poll_with(
        ev.MessageReceived(ms.AppendEntries("a", "b", 1, 1, 2, 1, (raft.Entry(3, 1, raft.EntryKind.NOOP, b""),), 0, 2))
    )
    refused = lane.begin()
    lane.fail(StoreFull("full"))
    lane.writes.purge_to = 2
    if is_repairing:
        lane.writes.enqueue(fx.Persist(99, repaired=(raft.Entry(stored.index, 1, raft.EntryKind.NOOP, b""),)))
    else:
        assert lane.begin().batch == WriteBatch(purge_to=2)
        lane.fail(StoreFull("full"))
        assert lane.begin().batch == WriteBatch(purge_to=2)
        lane.finish()
    assert lane.is_due
    assert lane.begin() is refused


def test_failed_sync_stops_member() -> None:
    b = Pump("b")
    b.poll_with(append(2))
    b.replica.log_lane.begin()
    with pytest.raises(SyncFailed):
        b.replica.log_lane.fail(SyncFailed("gone"))
    with pytest.raises(AssertionError):
        b.replica.log_lane.begin()


def test_held_replies_are_dropped_on_term_change() -> None:
    b = Pump("b")
    b.poll_with(append(2))
    b.poll_with(ev.MessageReceived(ms.Heartbeat("a", "b", 1, 2, 0, 1)))
    b.write()
    assert b.took(ms.AppendReply) == []


def test_read_is_retried_if_lease_expires() -> None:
    clock, submitted, answers = Clock(), list[Any](), list[int]()
    clock.stop()
    requests = Requests(submitted.append, clock, applied=5)

    def count_requests() -> int:
        if len(submitted) == 1:
            clock._stopped_at = clock.monotonic() + 60
        return len(submitted)

    requests.read(StateRead(count_requests, answers.append, lambda error: None, lease=True))
    for number in (1, 2):
        assert [event.request for event in submitted] == list(range(1, number + 1))
        assert answers == []
        requests.resolve(number, fx.AnswerRead((number,), 5, clock.monotonic() + 1))
    assert answers == [2]


def test_snapshot_fails_until_core_commits_replayed_entries() -> None:
    store = MemoryStore()
    alone = Pump("a", (raft.RaftMember("a", 1),), store)
    command = alone.machine.encode((b"k", b"v"))
    store.commit(WriteBatch(entries=[to_stored(raft.Entry(1, 1, raft.EntryKind.COMMAND, command))]))
    a = Pump("a", (), store)
    assert a.replica.applied == 1
    assert a.replica.core.state.commit == 0
    answer = a.replica._take_snapshot(fx.TakeSnapshot(0))
    assert isinstance(answer, ev.SnapshotFailed)


def test_stop_rejects_waiting_callers() -> None:
    b = Pump("b")
    refused: list[Exception] = []
    b.replica.read(StateRead(lambda: 0, lambda value: None, refused.append))
    b.replica.when_applied(9, lambda: None, refused.append)
    b.replica.stop()
    b.replica.propose((b"k", b"v"), None, refused.append)
    assert [error.reason for error in refused if isinstance(error, Rejected)] == ["stopping"] * 3


def test_response_after_stop_is_dropped() -> None:
    """The final batch is still written after the stop, and its effects still run."""
    a, refused = Pump("a", (raft.RaftMember("a", 1),)), list[Exception]()
    while a.replica.log_lane.is_due:
        a.write()
        a.poll_with()
    add = (ev.MembershipChange("add", "b", 2, "executor"),)
    a.replica.request(lambda number: ev.MembershipChangeRequested(number, add), lambda _: None, refused.append)
    a.poll_with()
    a.replica.stop()
    a.write()
    assert [error.reason for error in refused if isinstance(error, Rejected)] == ["stopping"]
