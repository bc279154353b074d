"""Tests for the extensions in *Consensus: Bridging Theory and Practice* (Ongaro, 2014).

Each docstring paraphrases the rule under test and gives its section.
"""

from __future__ import annotations

from random import Random

import pytest
from attrs import evolve

from graft.raft import Config, EntryKind
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from tests.raft.cluster import Cluster
from tests.raft.timing import quick
from tests.support.matrices import sizes


def sent(c: Cluster, kind: type) -> list[ms.Message]:
    return [m for m in c.wire if isinstance(m, kind)]


def answers(c: Cluster, id: str, kind: type) -> list[fx.Effect]:
    return [e for e in c[id].answers if isinstance(e, kind)]


def leading(*ids: str, config: Config | None = None, **more: tuple[str, ...]) -> Cluster:
    """Return a cluster led by `a`."""
    c = Cluster(*ids, config=config, **more)  # type: ignore[arg-type]
    c.elect("a")
    return c


def change(c: Cluster, *changes: ev.MembershipChange) -> None:
    c.deliver_event("a", ev.MembershipChangeRequested(1, changes))


# ---- 3.10 leadership transfer --------------------------------------------------------------------------------------


def test_a_transfer_stops_new_requests_first() -> None:
    """3.10, step 1: proposals are rejected during a transfer."""
    c = leading("a", "b", "c")
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    assert c.propose("a", "x") == fx.RefuseProposal(1, "transferring", "a")


def test_transfer_catches_up_target_before_timeout_now() -> None:
    """3.10, step 2: the target is brought up to date first."""
    c = leading("a", "b", "c")
    c.propose("a", "x")
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    assert not sent(c, ms.TimeoutNow)
    c.deliver(lambda m: isinstance(m, ms.AppendEntries | ms.AppendReply))
    assert [m.target for m in sent(c, ms.TimeoutNow)] == ["b"]


def test_transfer_target_campaigns_immediately() -> None:
    """3.10, step 3: TimeoutNow starts an election immediately, overriding the promises of 4.2.3."""
    c = leading("a", "b", "c")
    before = c.now
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    c.deliver()
    assert c.leader("b")
    assert c.now == before


def test_transfer_is_aborted_after_election_timeout() -> None:
    """3.10: a stalled transfer is aborted after an election timeout, and proposals resume."""
    c = leading("a", "b", "c")
    c.cut = {("a", "b")}
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    c.advance(c["a"].config.election_timeout_seconds + 2 * c["a"].config.heartbeat_seconds)
    assert answers(c, "a", fx.AnswerRequest) == [fx.AnswerRequest(1, "timed_out", "a")]
    assert isinstance(c.propose("a", "x"), fx.AcceptProposal)


# ---- 4.1 safety ----------------------------------------------------------------------------------------------------


def test_configuration_takes_effect_on_append() -> None:
    """4.1: appending a configuration activates it."""
    c = leading("a", "b", "c")
    change(c, ev.MembershipChange("remove", "c"))
    assert c["a"].raft.state.view.configuration.joint
    assert not c["b"].raft.state.view.configuration.joint
    c.deliver(lambda m: m.target == "b")
    assert c["b"].raft.state.view.configuration.joint


def test_truncation_restores_previous_configuration() -> None:
    """4.1: truncating a configuration restores the previous one."""
    c = leading("a", "b", "c")
    c.partition("a", "bc")
    change(c, ev.MembershipChange("remove", "c"))
    c.quiet()
    c.expire("b")
    c.deliver()
    c.heal()
    c.advance(0.5)
    assert c["a"].raft.state.view.configuration == c.configuration


def test_a_leader_accepts_one_change_at_a_time() -> None:
    """4.1: a change waits for the previous one to commit and (2015 correction) for a commit in the current term."""
    c = leading("a", "b", "c")
    change(c, ev.MembershipChange("remove", "c"))
    change(c, ev.MembershipChange("demote", "b"))
    assert answers(c, "a", fx.AnswerRequest) == [fx.AnswerRequest(1, "busy", "a")]
    d = Cluster("a", "b", "c")
    d.expire("a")
    d.deliver(lambda m: isinstance(m, ms.RequestVote | ms.VoteReply))
    assert d.leader("a")
    change(d, ev.MembershipChange("remove", "c"))
    assert answers(d, "a", fx.AnswerRequest) == [fx.AnswerRequest(1, "too_early", "a")]


def test_servers_accept_a_leader_that_is_not_in_their_configuration() -> None:
    """4.1: a server follows a leader outside its configuration, or it could never join."""
    c = leading("a", "b", "c", joining=("d",))
    assert not c["d"].raft.state.view.incarnations
    change(c, ev.MembershipChange("add", "d", 1))
    c.deliver(lambda m: "d" in (m.source, m.target))
    assert c["d"].raft.state.log.last == 2


def test_servers_vote_for_a_candidate_that_is_not_in_their_configuration() -> None:
    """4.1: a candidate outside the voter's configuration can get its vote."""
    c = Cluster("a", "b", "c")
    c.quiet()
    c.deliver_event("a", ev.MessageReceived(ms.RequestVote("z", "a", 1, 1, 0, 0)))
    (reply,) = sent(c, ms.VoteReply)
    assert reply.granted


# ---- 4.2 availability ----------------------------------------------------------------------------------------------


def test_catching_up_in_rounds() -> None:
    """4.2.1: a learner is promoted once it completes a catch-up round within an election timeout."""
    c = leading("a", "b", "c", joining=("d",))
    limit = c["a"].config.promotion_rounds_seconds
    change(c, ev.MembershipChange("add", "d", 1))
    c.deliver()
    for _ in range(2):  # two rounds that take too long
        c.propose("a", "x")
        slow = c.drop(lambda m: m.target == "d")
        c.deliver()
        c.now += limit + 0.01
        for message in slow:
            c.pass_on(message)
        c.deliver()
        assert not c["a"].raft.state.lead.progress["d"].caught_up
    c.advance(2 * c["a"].config.heartbeat_seconds + 0.02)  # and a quick one
    assert "d" in c["a"].raft.state.view.voters[0]


@pytest.mark.parametrize("heartbeat", [0.05, 0.3, 1.0, 5.0])
def test_empty_catch_up_round_takes_no_time(heartbeat: float) -> None:
    """4.2.1: in an idle cluster a round takes zero time, however late the next heartbeat reply is."""
    config = quick("", heartbeat_seconds=heartbeat, election_timeout_seconds=3 * heartbeat)
    c = leading("a", "b", "c", config=config, learners=("d",))
    c.advance(3 * heartbeat, step=heartbeat / 5)
    assert "d" in c["a"].raft.state.view.voters[0]


@pytest.mark.parametrize(("share", "caught_up"), [(0.9, True), (1.1, False)])
@pytest.mark.parametrize("timeout", [0.2, 1.0, 7.0])
def test_the_last_round_must_last_less_than_an_election_timeout(timeout: float, share: float, caught_up: bool) -> None:
    """4.2.1: the time limit of a round follows the configured election timeout."""
    c = leading("a", "b", "c", config=quick("", election_timeout_seconds=timeout), learners=("d",))
    c.propose("a", "x")
    slow = c.drop(lambda m: m.target == "d")
    c.deliver()
    c.now += share * timeout
    for message in slow:
        c.pass_on(message)
    c.deliver(lambda m: m.source == "d")
    assert c["a"].raft.state.lead.progress["d"].caught_up is caught_up


def test_a_removed_leader_steps_down_after_its_last_commit() -> None:
    """4.2.2: committing C_new ends a removed leader's leadership."""
    c = leading("a", "b", "c")
    change(c, ev.MembershipChange("remove", "a"))
    c.deliver()
    s = c["a"].raft.state
    assert s.role == "follower"
    assert s.commit == s.log.last
    assert not s.view.is_voter


def test_server_with_uncommitted_removal_can_campaign() -> None:
    """4.2.2: a server whose removal is uncommitted still campaigns, without counting its own vote."""
    c = leading("a", "b")
    change(c, ev.MembershipChange("remove", "a"))
    while c["a"].raft.state.view.configuration.joint:
        c.pass_on(c.wire.pop(0))
    c.drop()  # C_new is on a only
    c.restart("a")
    assert not c["a"].raft.state.view.is_voter
    c.quiet()
    c.expire("a")
    assert c["a"].raft.state.role == "pre_candidate"  # its own vote does not count, so it needs b's
    c.deliver()
    assert c["b"].raft.state.view.configuration.members == c["a"].raft.state.view.configuration.members
    c.advance(2)
    assert c.leader("b")


def test_a_removed_server_does_not_disrupt() -> None:
    """4.2.3: recent contact with a leader makes a server ignore vote requests and their terms."""
    c = leading("a", "b", "c", config=quick("", pre_vote=False))
    c.partition("ab", "c")
    change(c, ev.MembershipChange("remove", "c"))
    c.advance(1)  # longer than the leader keeps notifying it
    c.heal()
    c.advance(5)
    assert c["c"].raft.state.term > 3
    assert c["a"].raft.state.term == 1
    assert c.leader("a")


def shuffle(c: Cluster, rng: Random, seconds: float) -> None:
    """Deliver all messages, in order per link but interleaved arbitrarily."""
    end = c.now + seconds
    while c.now < end:
        c.now += 0.01
        c.wake()
        while c.wire and rng.random() < 0.9:
            way = rng.choice(sorted({(m.source, m.target) for m in c.wire}))
            message = next(m for m in c.wire if (m.source, m.target) == way)
            c.wire.remove(message)
            c.pass_on(message)


def has_learned(c: Cluster, id: str) -> bool:
    """Return whether the member knows that its removal is committed."""
    s = c[id].raft.state
    return s.view.index <= s.commit and s.view.configuration.find(id) is None


@pytest.mark.slow
@pytest.mark.parametrize("removed", ["e", "a", "de", "ae"])
@sizes("seeds", 15, 60)
def test_removed_server_learns_of_its_removal(removed: str, seeds: int) -> None:
    """4.2.3: a removed server learns of its removal under any message order, even if the leader is removed too."""
    for seed in range(seeds):
        c = leading("a", "b", "c", "d", "e")
        change(c, *(ev.MembershipChange("remove", id) for id in removed))
        shuffle(c, Random(seed), 2.0)
        assert [id for id in removed if not has_learned(c, id)] == [], seed
        leader = next(id for id in "abcde" if c.leader(id))
        assert leader not in removed
        assert sorted(c[leader].raft.state.lead.progress) == sorted(set("abcde") - {leader, *removed})


def test_new_incarnation_is_replicated_from_start() -> None:
    """S13: a new incarnation receives the log while the old one has yet to learn of its removal."""
    c = leading("a", "b", "c")
    c.cut = {("a", "c")}
    change(c, ev.MembershipChange("remove", "c"))
    c.deliver()
    assert "c" in c["a"].raft.state.lead.departing
    change(c, ev.MembershipChange("add", "c", 2))
    assert c["a"].raft.state.lead.departing == {}
    assert c["a"].raft.state.lead.progress["c"].match == 0


def test_removed_outdated_member_does_not_block_upgrade() -> None:
    c = leading("a", "b", "c", config=quick("", max_version=2))
    c["c"].config = evolve(c["c"].config, max_version=1)
    c.restart("c")
    c.advance(0.2)
    c.cut = {("a", "c")}
    change(c, ev.MembershipChange("remove", "c"))
    c.deliver()
    c.deliver_event("a", ev.VersionRequested(2, 2))
    c.advance(0.2)
    assert fx.AnswerRequest(2, "", "a") in answers(c, "a", fx.AnswerRequest)


# ---- 4.3 arbitrary changes by joint consensus ----------------------------------------------------------------------


def test_leader_appends_c_new_automatically() -> None:
    """4.3: C_new is appended only after C_old,new commits."""
    c = leading("a", "b", "c", joining=("d",))
    change(c, ev.MembershipChange("remove", "b"), ev.MembershipChange("add", "d", 1, "executor"))
    c.deliver()
    kinds = [entry.kind for _, entry in sorted(c["a"].disk_log.items())]
    assert kinds == [EntryKind.NOOP, EntryKind.CONFIGURATION, EntryKind.CONFIGURATION]
    assert [m.id for m in c["a"].raft.state.view.configuration.members] == ["a", "c", "d"]


@pytest.mark.parametrize("before", ["a", "ab", "abc", "abcde"])
@pytest.mark.parametrize("how", ["remove", "demote"])
@pytest.mark.parametrize("first", [True, False])
def test_replaced_voter_stays_until_replacement_catches_up(before: str, how: str, first: bool) -> None:
    """4.2.1, 4.3: a replaced voter stays until the joint step, so the voter count never drops, in any request order."""
    for seed in range(6):
        c = leading(*before, joining=("x",))
        changes = [ev.MembershipChange("add", "x", 1), ev.MembershipChange(how, before[-1])]
        change(c, *(changes if first else reversed(changes)))
        shuffle(c, Random(seed), 2.0)
        after = {*before[:-1], "x"}
        configurations = {
            e.index: e.configuration for id in c.servers for e in c[id].effects if isinstance(e, fx.ReportMembership)
        }
        joint = [configuration for configuration in configurations.values() if configuration.joint]
        assert len(joint) == 1, seed
        assert {m.id for m in joint[0].outgoing} == set(before)
        assert {m.id for m in joint[0].members if m.role == "voter"} == after
        sizes = [sum(m.role == "voter" for m in configuration.members) for configuration in configurations.values()]
        assert min(sizes) == len(before), seed
        assert fx.AnswerRequest(1, "", "a") in answers(c, "a", fx.AnswerRequest), seed
        leader = next(id for id in c.servers if c.leader(id))
        assert set(c[leader].raft.state.view.voters[0]) == after


def test_elections_need_both_majorities() -> None:
    """4.3: joint decisions need a majority of each voter set."""
    c = leading("a", "b", "c")
    change(c, ev.MembershipChange("remove", "c"))  # (a b) leaving (a b c)
    c.deliver(lambda m: m.source == "a")
    c.drop()
    c["a"].crash()
    c.quiet()
    c.expire("b")  # b and c are a majority of C_old, but b alone is not one of C_new
    c.deliver()
    assert c["b"].raft.state.role == "pre_candidate"


# ---- 6.2 finding the cluster's leader, check-quorum ----------------------------------------------------------------


def test_a_leader_without_a_majority_steps_down() -> None:
    """6.2: a leader resigns after an election timeout without hearing from a quorum."""
    c = leading("a", "b", "c")
    c.partition("a", "bc")
    c.advance(c["a"].config.election_timeout_seconds + 2 * c["a"].config.heartbeat_seconds)
    assert not c.leader("a")


# ---- 6.4 read-only queries -----------------------------------------------------------------------------------------


def test_reads_wait_for_a_commit_of_the_term() -> None:
    """6.4, step 1: reads wait for the term's first commit."""
    c = Cluster("a", "b", "c", logs=dict.fromkeys("abc", (1, 1)))
    c.quiet()
    c.expire("a")
    c.deliver(lambda m: isinstance(m, ms.RequestVote | ms.VoteReply))
    c.deliver_event("a", ev.ReadRequested(1))
    c.deliver(lambda m: isinstance(m, ms.Heartbeat | ms.HeartbeatReply))
    assert not answers(c, "a", fx.AnswerRead)
    c.deliver()
    assert answers(c, "a", fx.AnswerRead) == [fx.AnswerRead((1,), 3)]


def test_the_read_index_is_the_commit_index_when_the_round_begins() -> None:
    """6.4, step 2: the read index is the commit index when the read starts."""
    c = leading("a", "b", "c")
    c.deliver_event("a", ev.ReadRequested(1))
    round_one = c.drop(lambda m: isinstance(m, ms.Heartbeat))
    c.propose("a", "later")
    c.deliver()
    for message in round_one:
        c.pass_on(message)
    c.deliver()
    assert fx.AnswerRead((1,), 1) in c["a"].answers
    assert c["a"].raft.state.commit == 2


@pytest.mark.parametrize("answering", ["", "b"])
def test_a_round_must_be_answered_by_a_majority(answering: str) -> None:
    """6.4, step 3: a quorum must acknowledge a fresh heartbeat round."""
    c = leading("a", "b", "c", "d", "e")
    c.deliver_event("a", ev.ReadRequested(1))
    c.deliver(lambda m: answering in (m.source, m.target))
    assert not answers(c, "a", fx.AnswerRead)
    c.deliver()
    assert answers(c, "a", fx.AnswerRead)


def test_queued_reads_share_one_round() -> None:
    """6.4: queued reads share one round."""
    c = leading("a", "b", "c")
    server = c["a"]
    server.carry_out(server.raft.handle_many([ev.ReadRequested(n) for n in range(50)], c.now), c.now)
    c.collect()
    assert len(sent(c, ms.Heartbeat)) == 2
    c.deliver()
    assert answers(c, "a", fx.AnswerRead) == [fx.AnswerRead(tuple(range(50)), 1)]


def test_follower_requests_read_index() -> None:
    """6.4: a follower serves reads with a read index obtained from the leader."""
    c = leading("a", "b", "c")
    c.deliver_event("b", ev.ReadRequested(1))
    assert [m.target for m in sent(c, ms.ReadIndex)] == ["a"]
    c.deliver()
    assert answers(c, "b", fx.AnswerRead) == [fx.AnswerRead((1,), 1)]


def test_read_index_reply_from_before_restart_is_ignored() -> None:
    """Implied by 6.4: the read index must be requested after the read starts."""
    c = leading("a", "b", "c")
    c.deliver_event("b", ev.ReadRequested(1))
    c.deliver(lambda m: not isinstance(m, ms.ReadIndexReply))
    old = c.drop(lambda m: isinstance(m, ms.ReadIndexReply))
    assert len(old) == 1
    c.restart("b")
    c.advance(0.1)
    c.deliver_event("b", ev.ReadRequested(1))
    for message in old:
        c.pass_on(message)
    assert not answers(c, "b", fx.AnswerRead)


# ---- 6.4.1 leases --------------------------------------------------------------------------------------------------

LEASES = quick("", lease_reads=True, max_clock_drift=0.25)


def lease_read(c: Cluster) -> list[fx.Effect]:
    c["a"].answers = []
    c.deliver_event("a", ev.ReadRequested(7, lease=True))
    return answers(c, "a", fx.AnswerRead)


def test_the_lease_is_counted_from_the_start_of_the_round() -> None:
    """6.4.1: a lease lasts from the start of a confirmed round for an election timeout, reduced by clock drift."""
    c = leading("a", "b", "c", config=LEASES)
    c.now += 0.05
    c.wake()
    start = c.now
    c.now += 0.1  # delay the acknowledgements
    c.deliver()
    (answer,) = lease_read(c)
    assert isinstance(answer, fx.AnswerRead)
    assert answer.valid_until == pytest.approx(start + LEASES.election_timeout_seconds / 1.25)


def test_expired_lease_serves_no_reads() -> None:
    c = leading("a", "b", "c", config=LEASES)
    c.advance(0.1)
    assert lease_read(c)
    c.now += 0.25
    assert not lease_read(c)


def test_a_transfer_ends_the_lease() -> None:
    """6.4.1: a transfer ends the lease."""
    c = leading("a", "b", "c", config=LEASES)
    c.advance(0.1)
    c.cut = {("a", "b")}
    c.deliver_event("a", ev.TransferRequested(1, "b"))
    assert not lease_read(c)
    c.advance(1)  # aborted, but the TimeoutNow may still arrive
    assert not lease_read(c)


def test_a_restarted_voter_waits_before_it_votes() -> None:
    """A restarted member withholds its vote for as long as an earlier promise could last."""
    c = leading("a", "b", "c", config=LEASES)
    c.advance(0.1)
    c.restart("b")
    restarted = c.now
    request = ms.RequestVote("c", "b", 1, 9, 9, 9)
    c.now = restarted + 2 * LEASES.election_timeout_seconds - 0.01
    c.deliver_event("b", ev.MessageReceived(request))
    assert c["b"].raft.state.term == 1
    c.now += 0.02
    c.deliver_event("b", ev.MessageReceived(request))
    assert [m.granted for m in sent(c, ms.VoteReply)] == [True]


def test_the_promise_outlives_the_term() -> None:
    """A term change does not shorten a follower's promise."""
    c = leading("a", "b", "c", config=LEASES)
    c.advance(0.1)
    c.deliver_event("b", ev.MessageReceived(ms.StaleTerm("c", "b", 1, 5)))
    assert c["b"].raft.state.term == 5
    c.deliver_event("b", ev.MessageReceived(ms.RequestVote("c", "b", 1, 5, 9, 9)))
    assert not sent(c, ms.VoteReply)


# ---- 9.6 pre-vote --------------------------------------------------------------------------------------------------


def test_a_candidate_increments_its_term_only_when_a_majority_would_vote_for_it() -> None:
    """9.6: the term advances only after a successful pre-vote."""
    c = Cluster("a", "b", "c", "d", "e")
    c.quiet()
    c.expire("a")
    assert c["a"].raft.state.term == 0
    c.deliver(lambda m: m.target == "b" or m.source == "b")
    assert c["a"].raft.state.term == 0
    c.deliver(lambda m: m.target == "c" or m.source == "c")
    assert c["a"].raft.state.term == 1


def test_a_pre_vote_is_granted_only_by_members_without_a_leader() -> None:
    """9.6: a pre-vote requires an up-to-date log and no recent contact with a leader."""
    c = leading("a", "b", "c")
    c.deliver_event("b", ev.MessageReceived(ms.RequestVote("c", "b", 1, 2, 1, 1, pre_vote=True)))
    assert not c.wire
    c.quiet()
    c.deliver_event("b", ev.MessageReceived(ms.RequestVote("c", "b", 1, 2, 0, 0, pre_vote=True)))
    c.deliver_event("b", ev.MessageReceived(ms.RequestVote("c", "b", 1, 2, 1, 1, pre_vote=True)))
    assert [m.granted for m in sent(c, ms.VoteReply)] == [False, True]
    assert c["b"].raft.state.term == 1
    assert c["b"].raft.state.vote == "a"


# ---- 10.2.1 writing to the leader's disk in parallel ---------------------------------------------------------------


def test_the_leader_sends_before_it_has_written() -> None:
    """10.2.1: replication does not wait for the leader's own write."""
    c = leading("a", "b", "c")
    c["a"].auto_disk = False
    c.propose("a", "x")
    assert {m.target for m in sent(c, ms.AppendEntries)} == {"b", "c"}
    assert 2 not in c["a"].disk_log


def test_an_entry_may_be_committed_before_the_leader_has_written_it() -> None:
    """10.2.1: followers that form a quorum can commit an entry before the leader has synced it."""
    c = leading("a", "b", "c")
    c["a"].auto_disk = False
    c.propose("a", "x")
    c.deliver()
    assert c["a"].raft.state.commit == 2
    assert 2 not in c["a"].disk_log
