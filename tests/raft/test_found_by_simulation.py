"""Minimal regression tests for Raft bugs found by the simulator."""

from __future__ import annotations

import zlib

from graft.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Raft,
    RaftMember,
    RecoveredState,
    SnapshotMeta,
)
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from tests.raft.timing import quick

THREE = Configuration((RaftMember("a", 1), RaftMember("b", 1), RaftMember("c", 1)))


def _raft(configuration: Configuration = THREE) -> Raft:
    hard = HardState(configurations=((0, configuration),))
    return Raft(quick("a"), RecoveredState(hard, restarted=False), entropy=lambda: 1 << 62, now=0.0)


def _sync(raft: Raft, effects: list[fx.Effect], now: float) -> list[fx.Effect]:
    tickets = [e.ticket for e in effects if isinstance(e, fx.Persist)]
    return raft.handle(ev.Persisted(max(tickets)), now)


def _receive(raft: Raft, message: ms.Message, now: float) -> list[fx.Effect]:
    return raft.handle(ev.MessageReceived(message), now)


def _elect(raft: Raft, now: float) -> float:
    """Elect the member with b's vote, and return the time."""
    now = max(now, raft.next_deadline() or 0.0)
    raft.handle(ev.DeadlinePassed(), now)
    term = raft.state.term + 1
    effects = _receive(raft, ms.VoteReply("b", "a", 1, term, True, True), now)
    _sync(raft, effects, now)
    _receive(raft, ms.VoteReply("b", "a", 1, term, True), now)
    assert raft.state.role == "leader"
    return now


def test_forwarded_read_times_out_after_follower_becomes_leader() -> None:
    """Seed 9: the read's expired deadline was never handled, causing a busy loop."""
    raft = _raft()
    _receive(raft, ms.Heartbeat("b", "a", 1, 1, 0, 1), 0.0)
    raft.handle(ev.ReadRequested(7), 0.01)
    _elect(raft, 0.02)
    refused = []
    for _ in range(200):
        now = raft.next_deadline()
        assert now is not None
        _receive(raft, ms.HeartbeatReply("b", "a", 1, raft.state.term, raft.state.lead.round), now)
        refused += [e for e in raft.handle(ev.DeadlinePassed(), now) if isinstance(e, fx.RefuseRead)]
    assert [e.requests for e in refused] == [(7,)]
    assert (raft.next_deadline() or 0.0) > raft.state.now


def test_timer_fires_exactly_at_reported_deadline() -> None:
    """Seed 74: `now - sent >= timeout` and `now >= sent + timeout` round differently."""
    for step in range(2_000):
        raft = _raft()
        sent = 7.5 + step / 1_000_000
        _receive(raft, ms.Heartbeat("b", "a", 1, 1, 0, 1), sent)
        raft.handle(ev.ReadRequested(1), sent)
        due = sent + raft.state.config.rpc_timeout_seconds
        _receive(raft, ms.Heartbeat("b", "a", 1, 1, 0, 2), due - 0.001)
        assert raft.next_deadline() == due
        effects = raft.handle(ev.DeadlinePassed(), due)
        assert any(isinstance(e, fx.RefuseRead) for e in effects), sent


def test_transfer_gets_response_if_old_leader_is_reelected() -> None:
    """Seed 238: winning the next election dropped the pending transfer request."""
    raft = _raft()
    now = _elect(raft, 0.0)
    effects = raft.handle(ev.TransferRequested(5, "b"), now)
    effects += _sync(raft, [fx.Persist(raft.state.ticket)], now)
    effects += _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 1), now)
    assert any(isinstance(e, fx.Send) and isinstance(e.message, ms.TimeoutNow) for e in effects)
    _receive(raft, ms.StaleTerm("c", "a", 1, 2), now)
    assert raft.state.role == "follower"
    effects = []
    raft.handle(ev.DeadlinePassed(), now := raft.state.election_deadline)
    assert raft.state.role == "pre_candidate"
    term = raft.state.term + 1
    effects += _receive(raft, ms.VoteReply("b", "a", 1, term, True, True), now)
    effects += _sync(raft, effects, now)
    effects += _receive(raft, ms.VoteReply("b", "a", 1, term, True), now)
    assert raft.state.role == "leader"
    answered = [e for e in effects if isinstance(e, fx.AnswerRequest)]
    assert [(e.request, e.reason) for e in answered] == [(5, "deposed")]


def _chunk(meta: SnapshotMeta, offset: int, data: bytes) -> ms.InstallSnapshot:
    return ms.InstallSnapshot("b", "a", 1, 1, meta, offset, data, zlib.crc32(data))


def test_a_late_chunk_of_an_old_snapshot_does_not_restart_the_new_one() -> None:
    """Seed 170 of bridge crashes: the switch was queued after a write that cleared the staging area."""
    raft = _raft()
    new = SnapshotMeta("b-2", 9, 1, THREE, 0, 4)
    old = SnapshotMeta("b-1", 0, 0, THREE, 0, 2)
    effects = _receive(raft, _chunk(new, 0, b"ab"), 0.0) + _receive(raft, _chunk(new, 2, b"cd"), 0.0)
    assert [e.offset for e in effects if isinstance(e, fx.WriteChunk)] == [0, 2]
    effects = _receive(raft, _chunk(old, 0, b"xy"), 0.0) + _receive(raft, _chunk(new, 0, b"ab"), 0.0)
    assert not [e for e in effects if isinstance(e, fx.WriteChunk)]
    effects = raft.handle(ev.ChunkWritten("b-2", 4), 0.0)
    assert [e.meta.id for e in effects if isinstance(e, fx.SwitchToSnapshot)] == ["b-2"]


def test_stale_chunk_acknowledgement_is_ignored() -> None:
    """Another snapshot restarted staging, and the new writes have not completed."""
    raft = _raft()
    new, other = SnapshotMeta("b-2", 9, 1, THREE, 0, 4), SnapshotMeta("b-3", 10, 1, THREE, 0, 4)
    for chunk in (_chunk(new, 0, b"ab"), _chunk(new, 2, b"cd"), _chunk(other, 0, b"zz"), _chunk(new, 0, b"ab")):
        _receive(raft, chunk, 0.0)
    effects = raft.handle(ev.ChunkWritten("b-2", 4), 0.0)
    assert not [e for e in effects if isinstance(e, fx.SwitchToSnapshot)]


def test_a_removed_member_with_a_damaged_log_does_not_depose_the_leader() -> None:
    """Seed 206: its vote requests were ignored, but its repair requests carried the inflated term."""
    raft = _raft()
    _receive(raft, ms.Heartbeat("b", "a", 1, 1, 0, 1), 1.0)
    effects = _receive(raft, ms.RepairRequest("c", "a", 1, 77, 6, 2), 1.01)
    assert (raft.state.term, raft.state.leader) == (1, "b")
    (reply,) = [e.message for e in effects if isinstance(e, fx.Send)]
    assert isinstance(reply, ms.RepairReply)
    assert (reply.term, reply.absent) == (1, True)
    _receive(raft, ms.RepairRequest("c", "a", 1, 77, 6, 2), 1.0 + raft.state.config.election_timeout_seconds + 0.01)
    assert raft.state.term == 77


def _request_repair() -> tuple[Raft, ev.MessageReceived]:
    """Return a member whose entry 2 of 4 is corrupt, and the reply to its repair request."""
    hard = HardState(1, None, ((0, 0), (1, 1)), ((0, THREE),))
    recovered = RecoveredState(hard, first=1, last=4, applied=4)
    raft = Raft(quick("a"), recovered, entropy=lambda: 1 << 62, now=0.0)
    effects = raft.handle(ev.CorruptionFound(2), 0.0)
    assert {e.message.index for e in effects if isinstance(e, fx.Send) and isinstance(e.message, ms.RepairRequest)} == {
        2
    }
    entry = Entry(2, 1, EntryKind.COMMAND, b"x")
    return raft, ev.MessageReceived(ms.RepairReply("b", "a", 1, 1, 2, 1, entry))


def test_repair_after_purge_is_not_written() -> None:
    """The write would precede the first index of the log."""
    raft, copy = _request_repair()
    raft.handle(ev.CompactionRequested(3), 0.0)
    effects = raft.handle(copy, 0.0)
    assert not [e for e in effects if isinstance(e, fx.Persist)]
    assert raft.state.repair is None


def test_repair_is_not_written_if_purged_in_same_call() -> None:
    raft, copy = _request_repair()
    effects = raft.handle_many([copy, ev.CompactionRequested(3)], 0.0)
    assert fx.PurgeLog(3) in effects
    assert not [e for e in effects if isinstance(e, fx.Persist)]


def test_a_leader_that_cannot_replicate_its_own_damaged_entry_steps_down() -> None:
    """Seed 6615: no peer had the entry but all answered heartbeats, so it led forever without committing."""
    hard = HardState(configurations=((0, THREE),))
    config = quick("a", max_window_bytes=0)
    raft = Raft(config, RecoveredState(hard, restarted=False), entropy=lambda: 1 << 62, now=0.0)
    now = _elect(raft, 0.0)
    _sync(raft, raft.handle(ev.Proposed(1, b"x"), now), now)
    raft.handle(ev.Persisted(raft.state.ticket), now)
    assert raft.state.log.window_first == 3, "entry 2 is in the store only"
    effects = raft.handle(ev.CorruptionFound(2), now)
    assert any(isinstance(e, fx.Send) and isinstance(e.message, ms.RepairRequest) for e in effects)
    for id in "bc":
        _receive(raft, ms.RepairReply(id, "a", 1, 1, 2, 1, absent=True), now)
    end = now + 4 * config.rpc_timeout_seconds
    while raft.state.role == "leader" and now < end:
        now = max(now, raft.next_deadline() or now)
        raft.handle(ev.DeadlinePassed(), now)
        for id in "bc":
            _receive(raft, ms.HeartbeatReply(id, "a", 1, 1, raft.state.lead.round), now)
    assert raft.state.role == "follower"


def _answers_to_c(incarnation: int, retired: tuple[tuple[str, int], ...]) -> list[bool]:
    """Return the replies to a pre-vote from c, sent by a member that knows c as incarnation 1."""
    raft = _raft(Configuration(THREE.members, retired=retired))
    request = ms.RequestVote("c", "a", incarnation, 1, 7, 1, pre_vote=True)
    sent = [e.message for e in _receive(raft, request, 0.0) if isinstance(e, fx.Send)]
    return [m.granted for m in sent if isinstance(m, ms.VoteReply)]


def test_lagging_member_votes_for_new_incarnation() -> None:
    """Seed 8861: with three of four voters left, one ignored the only viable candidate's unknown incarnation."""
    assert _answers_to_c(2, ()) == [True]
    assert _answers_to_c(2, (("c", 2),)) == []


def test_write_before_snapshot_switch_keeps_all_entry_terms() -> None:
    """Seed 941: a crash between the last log write and the snapshot switch left entries with unknown terms."""
    hard = HardState(2, None, ((0, 0), (1, 1), (3, 2)), ((0, THREE),))
    recovered = RecoveredState(hard, first=1, last=6, applied=1, corrupt=(2,))
    raft = Raft(quick("a"), recovered, entropy=lambda: 1 << 62, now=0.0)
    meta = SnapshotMeta("s", 4, 2, THREE, 0, 0)
    effects = _receive(raft, ms.InstallSnapshot("b", "a", 1, 3, meta, 0, b"", 0), 0.0)
    (switch,) = [e for e in effects if isinstance(e, fx.SwitchToSnapshot)]
    assert switch.keep_log
    before = [e.hard_state for e in effects if isinstance(e, fx.Persist) and e.ticket < switch.ticket]
    assert [hard.runs for hard in before if hard is not None] == [((0, 0), (1, 1), (3, 2))]


def test_interrupted_purge_leaves_no_entries_of_unknown_term() -> None:
    """Seed 71: the next hard state drops the purged terms, but the entries are deleted later, in batches."""
    hard = HardState(2, None, ((5, 2),), ((0, THREE),))
    raft = Raft(quick("a"), RecoveredState(hard, first=3, last=8, applied=6), entropy=lambda: 1 << 62, now=0.0)
    assert raft.status().first == 6
    assert raft.state.log.matches(5, 2)
    assert not raft.state.log.matches(4, 2)
    assert fx.PurgeLog(6) in raft.handle(ev.CompactionRequested(6), 0.0)


def test_log_is_retained_for_each_follower_independently() -> None:
    """Seed 194: c counted as caught up relative to b, so its entries were purged once b caught up."""
    raft = Raft(quick("a", retain_entries=1, purge_step_entries=1), _three(), entropy=lambda: 1 << 62, now=0.0)
    now = _elect(raft, 0.0)
    for request in range(8):
        _sync(raft, raft.handle(ev.Proposed(request, b"x"), now), now)
    _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 9), now)
    for follower, match in (("b", 2), ("c", 4)):
        progress = raft.state.lead.progress[follower]
        progress.held_since, progress.match, progress.last_reply_at = raft.state.log.appended_bytes, match, now
    raft.handle(ev.EntriesApplied(9), now)
    cut = [e for e in raft.handle(ev.Persisted(0, 7), now) if isinstance(e, fx.PurgeLog)]
    _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 9), now)
    cut += [e for e in raft.handle(ev.Persisted(0, 9), now) if isinstance(e, fx.PurgeLog)]
    assert cut == [fx.PurgeLog(2), fx.PurgeLog(4)]


def _three() -> RecoveredState:
    return RecoveredState(HardState(configurations=((0, THREE),)), restarted=False)


def test_lease_is_extended_if_append_reply_arrives_first() -> None:
    """Seed 5044: an append reply confirmed the round, so the lease grant was deferred to the next round."""
    raft = Raft(quick("a", lease_reads=True), _three(), entropy=lambda: 1 << 62, now=0.0)
    now = _elect(raft, 0.0)
    _sync(raft, [fx.Persist(raft.state.ticket)], now)
    now = raft.state.lead.heartbeat_due
    raft.handle(ev.DeadlinePassed(), now)
    round = raft.state.lead.round
    _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 1, round=round), now)
    _receive(raft, ms.HeartbeatReply("b", "a", 1, 1, round, lease=True), now)
    (answer,) = raft.handle(ev.ReadRequested(3, lease=True), now)
    assert isinstance(answer, fx.AnswerRead)
    assert answer.valid_until is not None


def test_snapshot_is_dropped_if_follower_catches_up_from_log() -> None:
    """Seed 146: a late append arrived before the snapshot, and the file leaked until the next snapshot."""
    raft = Raft(quick("a"), _three(), entropy=lambda: 1 << 62, now=0.0)
    now = _elect(raft, 0.0)
    _sync(raft, [fx.Persist(raft.state.ticket)], now)
    _receive(raft, ms.AppendReply("c", "a", 1, 1, True, 1), now)
    raft.handle(ev.EntriesApplied(1), now)
    raft.handle(ev.Persisted(0, 1), now)
    raft.handle(ev.CompactionRequested(1), now)
    effects = _receive(raft, ms.AppendReply("b", "a", 1, 1, False, 0, 0, 0, 0), now)
    effects += _receive(raft, ms.HeartbeatReply("b", "a", 1, 1, 1), now)
    assert fx.TakeSnapshot(1) in effects
    raft.handle(ev.SnapshotTaken("s", 1, 10), now)
    assert raft.state.lead.progress["b"].state == "snapshot"
    assert fx.DropSnapshot("s") in _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 1), now)


def test_transfer_succeeds_on_first_heartbeat_from_target() -> None:
    """Regression: if the target's vote request was lost, the transfer was reported as timed out."""
    raft = _raft()
    now = _elect(raft, 0.0)
    raft.handle(ev.TransferRequested(5, "b"), now)
    _sync(raft, [fx.Persist(raft.state.ticket)], now)
    _receive(raft, ms.AppendReply("b", "a", 1, 1, True, 1), now)
    effects = _receive(raft, ms.Heartbeat("b", "a", 1, 2, 0, 1), now)
    assert fx.AnswerRequest(5, "", "b") in effects


def test_old_configurations_are_pruned_once_snapshot_is_taken() -> None:
    """Regression: pruning waited for the next applied entry, which never comes in an idle cluster."""
    hard = HardState(1, None, ((0, 0), (1, 1)), ((0, THREE), (2, THREE)))
    raft = Raft(quick("a"), RecoveredState(hard, first=1, last=3, applied=1), entropy=lambda: 1 << 62, now=0.0)
    raft.state.taking_snapshot = 1
    _receive(raft, ms.Heartbeat("b", "a", 1, 1, 3, 1), 0.0)
    raft.state.applying = 3
    raft.handle(ev.Persisted(0, 3), 0.0)
    assert len(raft.state.configurations) == 2
    raft.handle(ev.SnapshotTaken("s", 1, 10), 0.0)
    assert len(raft.state.configurations) == 1
