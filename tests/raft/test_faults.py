"""Fault handling: failed exports, corrupt files, lost responses and outdated members."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from graft.raft import Config, Configuration, Entry, EntryKind, HardState, Raft, RaftMember, RecoveredState
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from graft.raft.pending import Transfer
from tests.raft.cluster import Cluster, Server, founding, make_rng
from tests.raft.timing import quick

SMALL = quick("", retain_entries=0, purge_step_entries=1, snapshot_chunk_bytes=4)


def lagging(*more: str) -> Cluster:
    """Return a just-healed cluster led by `a`, in which a minority needs purged entries."""
    c = Cluster("a", "b", "c", *more, config=SMALL)
    c.elect("a")
    c.partition("ab" if not more else "abd", "c" + "".join(more[1:]))
    for word in ("one", "two", "three"):
        c.propose("a", word)
    c.deliver()
    c.advance(0.1)
    c.heal()
    return c


def replace(server: Server, name: str, by: Callable[..., None]) -> Callable[..., Any]:
    before = getattr(server, name)
    setattr(server, name, by)
    return before


def test_failed_export_is_retried() -> None:
    c = lagging()
    failures: list[float] = []

    def fail(now: float) -> None:
        failures.append(now)
        if len(failures) == 2:
            c["a"].take_snapshot = take  # type: ignore[method-assign]
        c["a"].deliver_event(ev.SnapshotFailed("", "no space left on device"), now)

    take = replace(c["a"], "take_snapshot", fail)
    c.advance(3)
    assert len(failures) == 2
    assert c["c"].state == ["one", "two", "three"]


def test_unreadable_export_is_replaced() -> None:
    c = lagging()
    do = c["a"]._do

    def rotten(effect: fx.Effect, now: float) -> None:
        if isinstance(effect, fx.ReadChunk) and effect.id == "a-1" and effect.offset:
            c["a"].deliver_event(ev.ChunkRead(effect.id, effect.target, effect.offset, None), now)
        elif not (isinstance(effect, fx.ReadChunk) and effect.id not in c["a"].files):
            do(effect, now)

    c["a"]._do = rotten  # type: ignore[method-assign]
    c.advance(3)
    assert c["a"].exports == 2
    assert c["c"].state == ["one", "two", "three"]


def test_corrupt_snapshot_is_resent_from_start() -> None:
    c = lagging()
    write = c["c"].write_chunk
    spoilt: list[Any] = []

    def spoil(effect: fx.WriteChunk, now: float) -> None:
        if not spoilt and effect.offset == 4:
            spoilt.append(effect.meta.id)
            write(fx.WriteChunk(effect.meta, effect.offset, b"????"), now)
        else:
            write(effect, now)

    c["c"].write_chunk = spoil  # type: ignore[method-assign]
    c.advance(3)
    assert spoilt == ["a-1"]
    assert c["a"].exports == 1
    assert c["c"].state == ["one", "two", "three"]


def test_chunk_corrupted_in_transit_is_resent() -> None:
    c = lagging()
    spoilt: list[ms.Message] = []
    pass_on = c.pass_on

    def spoil(m: ms.Message) -> None:
        if isinstance(m, ms.InstallSnapshot) and m.offset == 4 and not spoilt:
            spoilt.append(m)
            m = ms.InstallSnapshot(m.source, m.target, 1, m.term, m.meta, m.offset, b"????", m.checksum)
        pass_on(m)

    c.pass_on = spoil  # type: ignore[assignment, method-assign]
    c.advance(3)
    assert spoilt
    assert c["c"].state == ["one", "two", "three"]


def test_stale_snapshot_reply_does_not_abort_current_transfer() -> None:
    c = lagging()
    followed = c["a"].raft.state.lead.progress["c"]
    while followed.snapshot is None:
        c.advance(0.01, deliver=False)
        c.deliver(lambda m: not isinstance(m, ms.SnapshotReply))
    term = c["a"].raft.state.term
    for match in (0, 1):
        late = ms.SnapshotReply("c", "a", 1, term, "a-0", 0, installed=True, match=match)
        again = [e.message for e in c.deliver_event("a", ev.MessageReceived(late)) if isinstance(e, fx.Send)]
        assert not any(isinstance(m, ms.InstallSnapshot) for m in again), "it begins anew"
        assert followed.state == "snapshot"
    c.advance(3)
    assert c["a"].exports == 1
    assert c["c"].state == ["one", "two", "three"]


def test_one_export_serves_all_followers_that_need_it() -> None:
    c = lagging("d", "e")
    c.advance(3)
    assert c["a"].exports == 1
    assert c["c"].state == c["e"].state == ["one", "two", "three"]
    assert c["a"].files == {}  # dropped once it is no longer needed


def test_export_finishing_after_step_down_is_dropped() -> None:
    c = lagging()
    replace(c["a"], "take_snapshot", lambda now: None)
    c.advance(0.2)
    assert c["a"].raft.state.taking_snapshot is not None
    c.deliver_event("a", ev.MessageReceived(ms.StaleTerm("b", "a", 1, 9)))
    effects = c.deliver_event("a", ev.SnapshotTaken("late", c["a"].applied, 3, ""))
    assert fx.DropSnapshot("late") in effects


def test_empty_snapshot_is_installed() -> None:
    c = Cluster("a", "b", "c", config=SMALL)
    c.partition("ab", "c")
    c.elect("a")
    c.advance(0.1)
    c.heal()
    c.advance(2)
    assert c["c"].raft.state.log.first == 2
    assert c["c"].raft.state.commit == 1


def test_a_leader_that_cannot_apply_hands_over_to_one_that_can() -> None:
    """Recovery takes two leaders while c is down.

    b has the longest log, but its unapplied entry 2 is corrupt, and a has compacted that entry. b must lead first to
    give a the last entry, and then a must lead to send b a snapshot.
    """
    c = Cluster("a", "b", "c", config=SMALL)
    c.elect("a")
    c["b"].auto_apply = False
    for word in ("x", "y"):
        c.propose("a", word)
    c.deliver()
    c["c"].crash()
    c["a"].auto_disk = False  # z reaches b's disk, and not a's
    c.propose("a", "z")
    c.deliver(lambda m: m.target == "b")
    c["a"].crash()
    c.drop()
    c["b"].crash()
    c["b"].damaged = {2}
    c["a"].auto_disk = c["b"].auto_apply = True
    c.restart("b")
    c.restart("a")
    c.advance(8)
    assert c["a"].state == c["b"].state == ["x", "y", "z"]
    assert c.leader("a")
    assert any(isinstance(effect, fx.ReportRole) and effect.role == "leader" for effect in c["b"].effects)
    assert not c["b"].raft.state.log.corrupt


def test_transfer_with_unknown_outcome_times_out() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    c.drop()
    c.deliver_event("a", ev.MessageReceived(ms.StaleTerm("b", "a", 1, 5)))
    c.partition("a", "bc")
    c.advance(1)
    assert [e for e in c["a"].answers if isinstance(e, fx.AnswerRequest)] == [fx.AnswerRequest(1, "timed_out", None)]


def test_transfer_to_removed_member_is_aborted() -> None:
    """Regression: looking up the removed member's progress raised KeyError."""
    c = Cluster("a", "b", "c", "d")
    c.elect("a")
    c.deliver_event("a", ev.MembershipChangeRequested(1, (ev.MembershipChange("remove", "c"),)))
    state = c["a"].raft.state
    state.lead.transfer = Transfer(2, "c", c.now + 9)
    c.cut = {("a", "c")}
    c.deliver()
    assert state.view.configuration.find("c") is None
    for _ in range(3):
        c.advance(0.1)
    assert c.leader("a")
    assert state.lead.transfer is None
    assert fx.AnswerRequest(2, "timed_out", "a") in c["a"].answers


@pytest.mark.parametrize("window", [quick("", max_inflight_messages=3), quick("", max_inflight_bytes=99)])
@pytest.mark.parametrize("lost", [1, 2, 3])
def test_loss_in_full_window_is_detected_before_rpc_timeout(window: Config, lost: int) -> None:
    """Drop the last `lost` messages. If all are lost, no further append or reply can reveal the gap."""
    c = Cluster("a", "b", config=evolve(window, rpc_timeout_seconds=60.0))
    c.elect("a")
    c.advance(0.1)
    for word in "vwxyz":
        c.propose("a", word)
    appends = [m for m in c.wire if isinstance(m, ms.AppendEntries)]
    assert len(appends) == 3
    c.drop(lambda m: m in appends[3 - lost :])
    c.deliver(limit=10)
    c.advance(2 * c["a"].config.heartbeat_seconds)
    assert c["b"].state == list("vwxyz")


def test_truncated_version_change_is_reverted() -> None:
    config = quick("", max_version=2)
    c = Cluster("a", "b", "c", config=config)
    c.elect("a")
    c.advance(0.1)
    c.partition("a", "bc")
    c.deliver_event("a", ev.VersionRequested(1, 2))
    assert c["a"].raft.state.versions[-1][1] == 2
    c.quiet()
    c.expire("b")
    c.deliver()
    c.heal()
    c.advance(1)
    assert c["a"].raft.state.versions == c["b"].raft.state.versions == [(0, 1)]
    assert fx.AnswerRequest(1, "deposed", None) in c["a"].answers


def test_stale_reply_does_not_override_member_version() -> None:
    """The reply was sent before the member was downgraded."""
    c = Cluster("a", "b", "c", config=quick("", max_version=2))
    c.elect("a")
    c.advance(0.2)
    state = c["a"].raft.state
    late = ms.HeartbeatReply("c", "a", 1, state.term, state.lead.progress["c"].round, max_version=2)
    c["c"].config = evolve(c["c"].config, max_version=1)
    c.restart("c")
    c.advance(0.2)
    c.deliver_event("a", ev.MessageReceived(late))
    c.deliver_event("a", ev.VersionRequested(1, 2))
    assert fx.AnswerRequest(1, "unsupported", "a") in c["a"].answers


def test_member_stops_if_cluster_version_is_unsupported() -> None:
    recovered = RecoveredState(HardState(configurations=((0, founding("a")),)), restarted=True)
    raft = Raft(quick("a", min_version=2, max_version=3), recovered, make_rng(1), 5.0)
    assert raft.next_deadline() == 5.0
    (stop,) = raft.handle(ev.DeadlinePassed(), 5.0)
    assert stop == fx.Stop("the cluster runs at version 1, this program understands 2 to 3")


def test_pending_reads_are_bounded() -> None:
    c = Cluster("a", "b", "c", config=quick("", max_pending_reads=2))
    c.elect("a")
    for request in range(4):
        c.deliver_event("b", ev.ReadRequested(request))
    refused = [e for e in c["b"].answers if isinstance(e, fx.RefuseRead)]
    assert [e.reason for e in refused] == ["overloaded", "overloaded"]
    for request in range(10, 14):
        c.deliver_event("a", ev.ReadRequested(request))
    assert [e.reason for e in c["a"].answers if isinstance(e, fx.RefuseRead)] == ["overloaded"]


def test_follower_without_leader_rejects_reads() -> None:
    c = Cluster("a", "b", "c")
    c.deliver_event("b", ev.ReadRequested(1))
    assert c["b"].answers == [fx.RefuseRead((1,), "not_leader", None)]


@pytest.mark.parametrize("kind", [ms.AppendReply, ms.SnapshotReply, ms.HeartbeatReply])
def test_deposed_leader_ignores_replies(kind: type) -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.deliver_event("a", ev.MessageReceived(ms.StaleTerm("b", "a", 1, 2)))
    replies: dict[type, Any] = {
        ms.AppendReply: ms.AppendReply("b", "a", 1, 2, True, 1),
        ms.SnapshotReply: ms.SnapshotReply("b", "a", 1, 2, "s", 0),
        ms.HeartbeatReply: ms.HeartbeatReply("b", "a", 1, 2, 1),
    }
    assert c.deliver_event("a", ev.MessageReceived(replies[kind])) == []


def test_misaddressed_message_is_ignored() -> None:
    c = Cluster("a", "b", "c")
    assert c.deliver_event("a", ev.MessageReceived(ms.Heartbeat("b", "c", 1, 9, 0, 1))) == []


def test_acknowledgement_of_unsent_entries_commits_nothing() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.deliver_event("a", ev.MessageReceived(ms.AppendReply("b", "a", 1, 1, True, 99)))
    assert c["a"].raft.state.commit == 1


def test_repair_ignores_unsolicited_reply_and_reports_absent_entry() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    entry = Entry(1, 1, EntryKind.COMMAND, b"forged")
    assert c.deliver_event("b", ev.MessageReceived(ms.RepairReply("a", "b", 1, 1, 1, 1, entry))) == []
    c["b"].damaged = {1}
    effects = c.deliver_event("a", ev.MessageReceived(ms.RepairRequest("b", "a", 1, 1, 7, 1)))
    (send,) = effects
    assert isinstance(send, fx.Send)
    assert isinstance(send.message, ms.RepairReply)
    assert send.message.absent


def _restarted() -> Raft:
    """Return a restarted member with unapplied entries of terms 1, 1 and 2, which leader `b` has committed."""
    members = Configuration((RaftMember("a", 1), RaftMember("b", 1), RaftMember("c", 1)))
    hard = HardState(2, None, ((0, 0), (1, 1), (3, 2)), ((0, members),))
    raft = Raft(quick("a"), RecoveredState(hard, first=1, last=3), entropy=lambda: 1 << 62, now=0.0)
    return raft


def test_stale_entry_with_valid_checksum_is_corrupt() -> None:
    """Regression: an overwritten entry left by a misdirected write was applied, causing silent divergence."""
    raft = _restarted()
    effects = raft.handle(ev.MessageReceived(ms.Heartbeat("b", "a", 1, 2, 3, 1)), 0.0)
    (read,) = [e for e in effects if isinstance(e, fx.ReadEntries)]
    stored = (
        Entry(1, 1, EntryKind.COMMAND, b"x"),
        Entry(2, 1, EntryKind.COMMAND, b"y"),
        Entry(3, 1, EntryKind.COMMAND, b"old"),
    )
    effects = raft.handle(ev.EntriesRead(read.read, stored), 0.0)
    assert [entry.index for e in effects if isinstance(e, fx.ApplyEntries) for entry in e.entries] == [1, 2]
    requests = [e.message for e in effects if isinstance(e, fx.Send) and isinstance(e.message, ms.RepairRequest)]
    assert {(m.index, m.entry_term) for m in requests} == {(3, 2)}


def test_read_from_before_truncation_is_not_corruption() -> None:
    raft = _restarted()
    effects = raft.handle(ev.MessageReceived(ms.Heartbeat("b", "a", 1, 2, 2, 1)), 0.0)
    (read,) = [e for e in effects if isinstance(e, fx.ReadEntries)]
    new = (Entry(3, 3, EntryKind.NOOP, b""),)
    raft.handle(ev.MessageReceived(ms.AppendEntries("c", "a", 1, 3, 2, 1, new, 2)), 0.0)
    stored = (
        Entry(1, 1, EntryKind.COMMAND, b"x"),
        Entry(2, 1, EntryKind.COMMAND, b"y"),
        Entry(3, 2, EntryKind.COMMAND, b"old"),
    )
    raft.handle(ev.EntriesRead(read.read, stored), 0.0)
    assert not raft.state.log.corrupt
