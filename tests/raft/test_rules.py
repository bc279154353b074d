"""Unit tests of individual Raft rules against directly constructed states."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from graft.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Raft,
    RaftMember,
    RecoveredState,
    SnapshotMeta,
    outbox,
    reads,
    repair,
    transfer,
)
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from graft.raft.leader import (
    handle_append_accepted,
    handle_append_rejected,
    handle_heartbeat_reply,
    handle_snapshot_reply,
    resend_overdue,
)
from graft.raft.log import Log
from graft.raft.membership import recovery
from graft.raft.pending import RepairSearch
from graft.raft.replication import proposals, retention, sender, snapshot_install
from graft.raft.replication.progress import Progress
from graft.raft.state import RaftState
from tests.raft.cluster import founding
from tests.raft.timing import quick

THREE = founding("a", "b", "c")


def follower(last: int = 0, applied: int = 0, corrupt: tuple[int, ...] = (), **config: Any) -> RaftState:
    """Return member `a` of three, in term 1, with `last` entries from that term."""
    hard = HardState(1, None, ((0, 1),), ((0, THREE),))
    recovered = RecoveredState(hard, last=last, applied=applied, corrupt=corrupt)
    return RaftState(quick("a", **config), recovered, lambda: 0, 100.0, None)


def leader(last: int = 0, applied: int = 0, **config: Any) -> RaftState:
    """Return `a` as leader of term 2, with its no-op synced at index `last + 1`."""
    hard = HardState(1, None, ((0, 1),), ((0, THREE),))
    raft = Raft(quick("a", **config), RecoveredState(hard, last=last, applied=applied), lambda: 0, 0.0)
    raft.handle(ev.DeadlinePassed(), 100.0)
    raft.handle(ev.MessageReceived(ms.VoteReply("b", "a", 1, 2, True, True)), 100.0)
    raft.handle(ev.Persisted(raft.state.ticket), 100.0)
    raft.handle(ev.MessageReceived(ms.VoteReply("b", "a", 1, 2, True)), 100.0)
    raft.handle(ev.Persisted(raft.state.ticket), 100.0)
    assert raft.state.role == "leader"
    return raft.state


def ordered(s: RaftState) -> list[fx.Effect]:
    """Return and clear the pending effects."""
    effects, s.effects = s.effects, []
    return effects


def sent(s: RaftState) -> list[ms.Message]:
    messages, s.outbox = s.outbox, []
    return messages


# ---- outbox --------------------------------------------------------------------------------------------------------


def vote(granted: bool, pre_vote: bool) -> ms.VoteReply:
    return ms.VoteReply("a", "b", 1, 1, granted, pre_vote)


@pytest.mark.parametrize(
    ("message", "waits"),
    [
        (vote(True, False), True),
        (vote(False, False), False),
        (vote(True, True), False),
        (ms.AppendReply("a", "b", 1, 1, True, 5), False),
        (ms.AppendReply("a", "b", 1, 1, True, 6), True),
        (ms.AppendReply("a", "b", 1, 1, False, 6), False),
        (ms.SnapshotReply("a", "b", 1, 1, "s", 0, True, False, 6), True),
        (ms.SnapshotReply("a", "b", 1, 1, "s", 0, False, False, 6), False),
        (ms.RequestVote("a", "b", 1, 1, 6, 1), True),
        (ms.RequestVote("a", "b", 1, 1, 6, 1, pre_vote=True), False),
        (ms.AppendEntries("a", "b", 1, 1, 5, 1, (Entry(6, 1, EntryKind.NOOP, b""),), 5), False),
        (ms.Heartbeat("a", "b", 1, 1, 5, 1), False),
    ],
    ids=str,
)
def test_message_waits_for_sync_if_it_implies_durability(message: ms.Message, waits: bool) -> None:
    log = Log(1, 5, ((0, 1),), 1_000)
    log.append((Entry(6, 1, EntryKind.NOOP, b""),))
    assert outbox.must_wait(log, message) == waits


# ---- reads ---------------------------------------------------------------------------------------------------------


def test_a_follower_sends_its_reads_in_one_batch() -> None:
    s = follower()
    s.leader = "b"
    for request in (7, 8):
        reads.handle_read_request(s, ev.ReadRequested(request))
    assert sent(s) == []
    reads.flush(s)
    (message,) = sent(s)
    assert isinstance(message, ms.ReadIndex)
    reads.handle_read_index_reply(s, ms.ReadIndexReply("b", "a", 1, 1, message.request, 1, 5))
    assert ordered(s) == [fx.AnswerRead((7, 8), 5)]


def test_read_index_reply_for_earlier_process_is_ignored() -> None:
    s = follower()
    s.follower_reads[4] = ((7,), s.now)
    reads.handle_read_index_reply(s, ms.ReadIndexReply("b", "a", 1, 1, 4, requested_by=0, index=5))
    assert ordered(s) == []
    assert 4 in s.follower_reads


def test_reads_beyond_limit_are_rejected() -> None:
    s = follower(max_pending_reads=1)
    s.leader = "b"
    reads.handle_read_request(s, ev.ReadRequested(7))
    reads.handle_read_request(s, ev.ReadRequested(8))
    assert ordered(s) == [fx.RefuseRead((8,), "overloaded", "b")]


def test_unanswered_follower_read_times_out() -> None:
    s = follower(rpc_timeout_seconds=0.5)
    s.follower_reads = {1: ((7,), s.now), 2: ((8,), s.now + 0.1)}
    assert reads.next_follower_deadline(s) == s.now + 0.5
    s.now += 0.5
    reads.expire_follower_reads(s)
    assert ordered(s) == [fx.RefuseRead((7,), "timed_out", None)]
    assert list(s.follower_reads) == [2]


# ---- retention -----------------------------------------------------------------------------------------------------


def needy(s: RaftState, **fields: Any) -> Progress:
    """Return the progress of follower b, with the log retained for it."""
    p = s.lead.progress["b"]
    p.held_since, p.last_reply_at = s.log.appended_bytes, s.now
    for name, value in fields.items():
        setattr(p, name, value)
    return p


def test_log_is_retained_after_snapshot_in_transit() -> None:
    s = leader(20)
    meta = SnapshotMeta("s", 12, 1, THREE, 0, 10)
    assert retention.purge_limit(s, needy(s, state="snapshot", snapshot=meta), 15) == 12
    assert retention.purge_limit(s, needy(s, state="snapshot", snapshot=meta), 11) == 11


def test_log_is_retained_after_pending_snapshot() -> None:
    s = leader(20)
    s.taking_snapshot = 9
    assert retention.purge_limit(s, needy(s, state="snapshot"), 15) == 9


def test_retention_ends_when_follower_catches_up() -> None:
    s = leader(20)
    p = needy(s, match=14)
    assert retention.purge_limit(s, p, 15) == 14
    assert p.held_since is not None
    p.match = 15
    assert retention.purge_limit(s, p, 15) == 15
    assert p.held_since is None


@pytest.mark.parametrize("change", ["silent", "expensive"])
def test_retention_is_bounded_by_time_and_size(change: str) -> None:
    s = leader(20, hold_silence_seconds=30.0, max_held_bytes=100)
    p = needy(s, match=3)
    assert retention.purge_limit(s, p, 15) == 3
    if change == "silent":
        s.now += 30.1
    else:
        s.log.appended_bytes += 101
    assert retention.purge_limit(s, p, 15) == 15


def test_purge_is_limited_to_synced_state() -> None:
    s = follower(20, applied=8)
    retention.handle_compaction_request(s, ev.CompactionRequested(15))
    assert ordered(s) == [fx.PurgeLog(8)]
    assert s.log.first == 9


IN_TRANSIT = {"state": "snapshot", "snapshot": SnapshotMeta("s", 12, 1, THREE, 0, 10)}


@pytest.mark.parametrize(
    "fields",
    [IN_TRANSIT, {"state": "snapshot"}, {"match": 12}, {"match": 12, "held_since": None}],
    ids=["in transit", "being exported", "installed", "lagging"],
)
@pytest.mark.parametrize(
    ("silence_seconds", "force", "purged"), [(29.0, False, 12), (31.0, False, 15), (0.0, True, 15)]
)
def test_requested_purge_leaves_what_a_responsive_follower_needs(
    fields: dict[str, Any], silence_seconds: float, force: bool, purged: int
) -> None:
    s = leader(20, applied=20)
    s.taking_snapshot = 12
    needy(s, **fields)
    s.now += silence_seconds
    retention.handle_compaction_request(s, ev.CompactionRequested(15, force))
    assert ordered(s) == [fx.PurgeLog(purged)]


def test_slow_transfer_backs_off_until_it_ends() -> None:
    s = leader(20, applied=20, snapshot_chunk_bytes=1)
    p = needy(s, **IN_TRANSIT)

    def seconds_until_resend() -> float:
        started = p.waiting_since = s.now
        while not any(isinstance(message, ms.InstallSnapshot) for message in sent(s)):
            s.now += 0.25
            resend_overdue(s)
        return s.now - started

    assert [seconds_until_resend() for _ in range(3)] == [0.5, 1, 2]
    handle_snapshot_reply(s, ms.SnapshotReply("b", "a", 1, s.term, id="s", next_offset=1))
    assert p.chunk_acked == 1
    assert [seconds_until_resend() for _ in range(3)] == [4, 8, 8]
    p.transition("abandoned", s.now)
    needy(s, **IN_TRANSIT)
    assert seconds_until_resend() == 0.5


def appended_to_b(s: RaftState, seconds: float = 0) -> list[int]:
    """Let time pass, and return the number of entries in each append to `b`."""
    for _ in range(int(seconds * 4)):
        s.now += 0.25
        resend_overdue(s)
    return [len(m.entries) for m in sent(s) if isinstance(m, ms.AppendEntries) and m.target == "b"]


def test_large_append_is_resent_only_once_it_is_known_to_be_lost() -> None:
    s = leader()
    p = s.lead.progress["b"]
    handle_append_accepted(s, p, 1)
    proposals.append(s, EntryKind.COMMAND, bytes(200_000))
    sender.send(s, p)
    assert appended_to_b(s) == [1]
    assert appended_to_b(s, 0.5) == [0]
    assert set(appended_to_b(s, 60)) == {0}
    handle_append_rejected(s, p, ms.AppendReply("b", "a", 1, s.term, False, 0, 2, 1, 2, 0, 1))
    assert appended_to_b(s) == [1]
    assert set(appended_to_b(s, 60)) == {0}
    handle_append_accepted(s, p, 1)  # the reply to an empty probe, so the entry was lost again
    assert appended_to_b(s) == [1]
    s.lead.round += 1
    handle_heartbeat_reply(s, ms.HeartbeatReply("b", "a", 1, s.term, s.lead.round, False, 1, 2))
    assert appended_to_b(s, 0.5)[-1] == 1


def test_purge_waits_for_minimum_batch() -> None:
    s = follower(20, applied=15, retain_entries=5, purge_step_entries=11)
    retention.compact(s)
    assert ordered(s) == []
    s.applied_durable = 16
    retention.compact(s)
    assert ordered(s) == [fx.PurgeLog(11)]


# ---- repair --------------------------------------------------------------------------------------------------------


def test_repair_requests_first_eligible_entry() -> None:
    s = follower(9, corrupt=(3, 5, 7))
    s.log.compacted_by_peer.add(3)
    s.log.repairing[5] = 1
    repair.request_copy(s)
    assert s.repair is not None
    assert s.repair.index == 7
    assert {(m.target, m.index) for m in sent(s) if isinstance(m, ms.RepairRequest)} == {("b", 7), ("c", 7)}


def test_sole_voter_stops_on_corrupt_unapplied_entry() -> None:
    hard = HardState(1, None, ((0, 1),), ((0, founding("a")),))
    for applied, stops in ((2, True), (3, False)):
        recovered = RecoveredState(hard, last=5, applied=applied, corrupt=(3,))
        s = RaftState(quick("a"), recovered, lambda: 0, 0.0, None)
        repair.request_copy(s)
        assert bool(s.stopped) == stops


@pytest.mark.parametrize(("absent", "is_lost"), [({"b"}, False), ({"b", "c"}, True)])
def test_entry_is_abandoned_if_no_majority_can_have_it(absent: set[str], is_lost: bool) -> None:
    s = follower(5, corrupt=(4,))
    assert repair.cannot_be_committed(s, 4, absent) == is_lost


def test_absence_counts_only_in_term_of_request() -> None:
    s = follower(5, corrupt=(4,))
    s.repair = RepairSearch(4, 1, s.now, in_term=1)
    for source, term in (("b", 1), ("c", 0)):
        repair.handle_repair_reply(s, ms.RepairReply(source, "a", 1, term, 4, 1, absent=True))
    assert s.repair.absent == {"b"}
    assert s.log.last == 5
    repair.handle_repair_reply(s, ms.RepairReply("c", "a", 1, 1, 4, 1, absent=True))
    assert s.log.last == 3


def test_repair_ignores_entry_from_different_term() -> None:
    s = follower(5, corrupt=(4,))
    s.repair = RepairSearch(4, 1, s.now)
    repair.handle_repair_reply(s, ms.RepairReply("b", "a", 1, 1, 4, 1, Entry(4, 9, EntryKind.COMMAND, b"x")))
    assert s.log.repaired == []
    good = Entry(4, 1, EntryKind.COMMAND, b"x")
    repair.handle_repair_reply(s, ms.RepairReply("b", "a", 1, 1, 4, 1, good))
    assert s.log.repaired == [good]


# ---- recovery ------------------------------------------------------------------------------------------------------

ALONE = founding("a")


def test_a_snapshot_that_is_older_than_the_state_is_not_installed() -> None:
    """This holds even if a covered entry is corrupt and the applied state is not yet durable."""
    s = follower(5, corrupt=(3,))
    s.commit = s.applying = s.applied = 4
    meta = SnapshotMeta("s", 3, 1, THREE, 0, 1)
    assert snapshot_install.is_covered(s, meta)
    assert not snapshot_install.is_covered(s, replace(meta, index=6))


@pytest.mark.parametrize(
    ("configuration", "last_contact_seconds", "corrupt", "reason"),
    [
        (ALONE, 1.0, (), ""),
        (founding("a", executors=("d",)), 1.0, (), ""),
        (THREE, 1.0, (), "invalid"),
        (Configuration((RaftMember("a", 2),)), 1.0, (), "invalid"),
        (Configuration(ALONE.members, THREE.members), 1.0, (), "invalid"),
        (ALONE, 0.5, (), "leader_alive"),
        (ALONE, 1.0, (3,), "damaged"),
    ],
)
def test_quorum_recovery_preconditions(
    configuration: Configuration, last_contact_seconds: float, corrupt: tuple[int, ...], reason: str
) -> None:
    s = follower(5, corrupt=corrupt)
    s.leader_contact = s.now - last_contact_seconds
    assert recovery.rejection_reason(s, configuration) == reason


def test_quorum_recovery_jumps_to_much_higher_term() -> None:
    s = follower(5)
    recovery.handle_recovery_request(s, ev.QuorumRecoveryRequested(9, ALONE))
    assert (s.role, s.term, s.vote) == ("candidate", 1 + recovery.TERM_STEP, "a")
    assert s.view.configuration == ALONE


# ---- transfer ------------------------------------------------------------------------------------------------------


def test_best_target_has_highest_match_index() -> None:
    s = leader(9)
    assert transfer.best_target(s, ("a", "b", "c")) == "b"
    s.lead.progress["c"].match = 4
    assert transfer.best_target(s, ("a", "b", "c")) == "c"
    assert transfer.best_target(s, ("a",)) is None


def test_timeout_now_is_sent_once_target_catches_up() -> None:
    s = leader(9)
    sent(s)
    transfer.handle_transfer_request(s, ev.TransferRequested(5, "b"))
    assert sent(s) == []
    s.lead.progress["b"].match = s.log.last
    transfer.advance(s)
    transfer.advance(s)
    assert sent(s) == [ms.TimeoutNow("a", "b", 1, 2)]
    assert s.lead.sent_timeout_now


def test_slow_transfer_times_out() -> None:
    s = leader(9)
    transfer.handle_transfer_request(s, ev.TransferRequested(5, "b"))
    transfer.tick(s)
    assert ordered(s) == []
    s.now += s.config.election_timeout_seconds
    transfer.tick(s)
    assert ordered(s) == [fx.AnswerRequest(5, "timed_out", "a")]
    assert s.lead.transfer is None


@pytest.mark.parametrize(("next_leader", "reason"), [("b", ""), ("c", "deposed")])
def test_transfer_succeeds_only_if_target_becomes_leader(next_leader: str, reason: str) -> None:
    s = leader(9)
    transfer.handle_transfer_request(s, ev.TransferRequested(5, "b"))
    s.lead.progress["b"].match = s.log.last
    transfer.advance(s)
    transfer.handle_step_down(s)
    assert ordered(s) == []
    transfer.complete_handover(s, next_leader)
    assert ordered(s) == [fx.AnswerRequest(5, reason, next_leader)]
