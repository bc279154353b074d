"""Tests for sections 5 to 8 of *In Search of an Understandable Consensus Algorithm* (extended version, 2014).

Each docstring paraphrases the rule under test and gives its section.
"""

from __future__ import annotations

import pytest

from graft.raft import Entry, EntryKind
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from tests.raft.cluster import Cluster
from tests.raft.timing import quick

NO_PRE_VOTE = quick("", pre_vote=False)


def role(c: Cluster, id: str) -> str:
    return c[id].raft.state.role


def term(c: Cluster, id: str) -> int:
    return c[id].raft.state.term


def sent(c: Cluster, kind: type, source: str | None = None) -> list[ms.Message]:
    return [m for m in c.wire if isinstance(m, kind) and source in (None, m.source)]


def append(c: Cluster, target: str, term_: int, prev: tuple[int, int], *terms: int, commit: int = 0) -> None:
    """Build an AppendEntries from the fictitious leader `z`."""
    entries = tuple(Entry(prev[0] + i, t, EntryKind.COMMAND, b"") for i, t in enumerate(terms, 1))
    c.deliver_event(target, ev.MessageReceived(ms.AppendEntries("z", target, 1, term_, *prev, entries, commit)))


def vote(c: Cluster, target: str, term_: int, last: tuple[int, int] = (0, 0), source: str = "z") -> ms.VoteReply | None:
    """Return the reply to a RequestVote from `source`."""
    c.drop()
    c.deliver_event(target, ev.MessageReceived(ms.RequestVote(source, target, 1, term_, *last)))
    replies = [m for m in c.wire if isinstance(m, ms.VoteReply)]
    return replies[0] if replies else None


# ---- 5.1 basics ----------------------------------------------------------------------------------------------------


def test_terms_never_decrease() -> None:
    """5.1: terms never decrease."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    seen = [term(c, "a")]
    for event in (5, 3, 7, 6):
        vote(c, "a", event)
        seen.append(term(c, "a"))
    assert seen == [0, 5, 5, 7, 7]


def test_higher_term_is_adopted() -> None:
    """5.1: a server adopts any higher term that it sees."""
    c = Cluster("a", "b", "c")
    append(c, "a", 4, (0, 0))
    assert term(c, "a") == 4


@pytest.mark.parametrize("as_role", ["leader", "candidate"])
def test_leader_or_candidate_of_an_old_term_reverts_to_follower(as_role: str) -> None:
    """5.1: a higher term turns a candidate or leader into a follower."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    if as_role == "leader":
        c.elect("a")
    else:
        c.expire("a")
    assert role(c, "a") == as_role
    append(c, "a", term(c, "a") + 1, (0, 0))
    assert role(c, "a") == "follower"


def test_request_of_a_stale_term_is_rejected() -> None:
    """5.1: requests from earlier terms are rejected."""
    c = Cluster("a", "b", "c")
    append(c, "a", 5, (0, 0))
    c.drop()
    append(c, "a", 4, (0, 0), 4)
    assert c["a"].raft.state.log.last == 0
    assert [m.term for m in sent(c, ms.StaleTerm)] == [5]
    c.quiet()
    assert vote(c, "a", 4) is None
    assert [m.term for m in sent(c, ms.StaleTerm)] == [5]


@pytest.mark.parametrize("pre_vote", [False, True])
def test_stale_vote_request_does_not_affect_current_election(pre_vote: bool) -> None:
    """5.1, 5.2: rejecting a stale request does not cost the candidate its vote in a later term."""
    c = Cluster("a", "b", config=quick("", pre_vote=pre_vote))
    c.expire("a")
    late = c.drop(lambda m: isinstance(m, ms.RequestVote))
    append(c, "b", 3, (0, 0))
    c.quiet()
    c.expire("a")
    c.deliver(lambda m: not isinstance(m, ms.VoteReply))  # a learns of term 3
    c.drop()
    c.quiet()
    c.expire("a")
    requests = c.drop(lambda m: isinstance(m, ms.RequestVote))
    assert {m.term for m in requests} == {4}
    for message in (*late, *late):
        c.pass_on(message)
    c.deliver()
    for message in requests:
        c.pass_on(message)
    c.deliver()
    assert c.leader("a")


def test_granted_vote_overrides_earlier_denial() -> None:
    """5.2: a grant counts even if an older release's denial of a stale request appears to be from this term."""
    c = Cluster("a", "b", "c", "d", config=NO_PRE_VOTE)
    c.expire("a")
    for voter, granted in (("b", False), ("b", True), ("c", True), ("c", False)):
        c.deliver_event("a", ev.MessageReceived(ms.VoteReply(voter, "a", 1, term(c, "a"), granted)))
    assert c.leader("a")


# ---- 5.2 elections -------------------------------------------------------------------------------------------------


def test_servers_start_as_followers() -> None:
    """5.2: the initial role is follower."""
    assert set(Cluster("a", "b", "c").roles().values()) == {"follower"}


def test_a_follower_that_hears_a_leader_remains_follower() -> None:
    """5.2: valid RPCs keep a follower from campaigning."""
    c = Cluster("a", "b", "c")
    for _ in range(20):
        append(c, "a", 1, (0, 0))
        c.now += 0.2
        c.deliver_event("a", ev.DeadlinePassed())
        assert role(c, "a") == "follower"


def test_leaders_send_periodic_heartbeats() -> None:
    """5.2: the leader heartbeats every follower at regular intervals."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    for _ in range(3):
        c.now += c["a"].config.heartbeat_seconds
        c.wake()
        assert {m.target for m in sent(c, ms.Heartbeat, "a")} == {"b", "c"}
        c.deliver()


def test_silence_starts_an_election() -> None:
    """5.2: a follower campaigns after an election timeout of silence."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    assert role(c, "a") == "candidate"


def test_candidate_increments_term_votes_for_itself_and_requests_votes() -> None:
    """5.2: a new candidate starts the next term, votes for itself, and requests every peer's vote."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    assert (term(c, "a"), c["a"].raft.state.vote) == (1, "a")
    assert {m.target for m in sent(c, ms.RequestVote)} == {"b", "c"}


@pytest.mark.parametrize(("size", "votes", "wins"), [(3, 0, False), (3, 1, True), (5, 1, False), (5, 2, True)])
def test_a_majority_of_the_full_cluster_wins(size: int, votes: int, wins: bool) -> None:
    """5.2: winning takes a majority of the whole cluster within one term."""
    ids = "abcde"[:size]
    c = Cluster(*ids, config=NO_PRE_VOTE)
    c.expire("a")
    for id in ids[1 : 1 + votes]:
        c.deliver_event("a", ev.MessageReceived(ms.VoteReply(id, "a", 1, 1, True)))
    assert c.leader("a") == wins


def test_first_candidate_gets_the_only_vote_of_a_term() -> None:
    """5.2: a server's single vote per term goes to the first candidate to request it."""
    c = Cluster("a", "b", "c")
    c.quiet()
    first, second, again = (vote(c, "a", 1, source=id) for id in ("b", "c", "b"))
    assert [r.granted for r in (first, second, again) if r] == [True, False, True]


def test_a_new_leader_establishes_its_authority_at_once() -> None:
    """5.2: the winner announces itself to every peer, here by replicating its no-op."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    c.deliver(lambda m: isinstance(m, ms.RequestVote | ms.VoteReply))
    assert {m.target for m in sent(c, ms.AppendEntries, "a")} == {"b", "c"}


@pytest.mark.parametrize(("leader_term", "becomes"), [(0, "candidate"), (1, "follower"), (2, "follower")])
def test_candidate_yields_only_to_current_leader(leader_term: int, becomes: str) -> None:
    """5.2: a candidate yields to a leader of the same or a later term, but not of an earlier one."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    append(c, "a", leader_term, (0, 0))
    assert role(c, "a") == becomes


def test_a_split_vote_times_out_into_the_next_term() -> None:
    """5.2: after a split vote, candidates retry in a new term."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    c.drop()
    c.expire("a")
    assert term(c, "a") == 2
    assert {m.term for m in sent(c, ms.RequestVote)} == {2}


def test_election_timeouts_are_random_in_a_fixed_interval() -> None:
    """5.2: election timeouts are randomized within fixed bounds."""
    c = Cluster("a", "b", "c")
    base = c["a"].config.election_timeout_seconds
    seen = set()
    for _ in range(200):
        append(c, "a", 1, (0, 0))
        seen.add(c["a"].raft.state.election_deadline - c.now)
    assert len(seen) > 150
    assert min(seen) >= base
    assert max(seen) < 2 * base
    assert max(seen) - min(seen) > 0.8 * base


def test_a_candidate_restarts_its_timeout_at_the_start_of_an_election() -> None:
    """5.2: each election draws a new timeout."""
    c = Cluster("a", "b", "c", config=NO_PRE_VOTE)
    c.expire("a")
    assert c["a"].raft.state.election_deadline >= c.now + c["a"].config.election_timeout_seconds


# ---- 5.3 replication -----------------------------------------------------------------------------------------------


def test_the_leader_appends_and_sends_in_parallel() -> None:
    """5.3: the leader logs a command and replicates it to all followers at once."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.propose("a", "x")
    assert c["a"].raft.state.log.last == 2
    assert {m.target: [e.data for e in m.entries] for m in sent(c, ms.AppendEntries)} == {"b": [b"x"], "c": [b"x"]}


def test_leader_applies_only_committed_entries() -> None:
    """5.3: the leader applies an entry only after it is committed."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.propose("a", "x")
    assert c["a"].state == []
    c.deliver()
    assert c["a"].state == ["x"]


def test_lost_messages_are_retried_indefinitely() -> None:
    """5.3: the leader retransmits until every follower has every entry."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c["c"].crash()
    c.propose("a", "x")
    c.advance(5)
    c.restart("c")
    c.advance(2)
    assert c["c"].state == ["x"]


def test_an_entry_carries_the_term_in_which_the_leader_received_it() -> None:
    """5.3: an entry records its command and the term in which it was created."""
    c = Cluster("a", "b", "c", term=6)
    c.elect("a")
    accepted = c.propose("a", "x")
    assert isinstance(accepted, fx.AcceptProposal)
    assert accepted.term == term(c, "a") == c["a"].raft.state.log.term_at(accepted.index)


def test_majority_commits_entry_and_its_predecessors() -> None:
    """5.3: replicating a current-term entry to a majority commits it and everything before it."""
    c = Cluster("a", "b", "c", logs={"a": (1, 1, 2), "b": (1, 1, 2), "c": ()})
    c.cut = {("c", "a")}
    c.elect("a")
    assert c.commits()["a"] == 4


def test_followers_learn_the_commit_index_and_apply_in_log_order() -> None:
    """5.3: followers learn the commit index from the leader and apply entries in order."""
    c = Cluster("a", "b", "c")
    append(c, "a", 1, (0, 0), 1, 1, 1, commit=0)
    assert c["a"].raft.state.commit == 0
    append(c, "a", 1, (3, 1), commit=2)
    assert c["a"].applied == 2
    applied = [e.index for effect in c["a"].effects if isinstance(effect, fx.ApplyEntries) for e in effect.entries]
    assert applied == [1, 2]


def test_the_commit_index_goes_no_further_than_the_last_new_entry() -> None:
    """Figure 2: a follower commits no further than the last new entry, since later ones may be another leader's."""
    c = Cluster("a", "b", "c", logs={"a": (1, 2, 2)})
    append(c, "a", 3, (1, 1), commit=3)
    assert c["a"].raft.state.commit == 1


@pytest.mark.parametrize(
    ("log", "prev", "accepted"),
    [
        ((), (1, 1), False),
        ((1, 1), (2, 2), False),
        ((1, 2), (2, 2), True),
        ((1, 2, 3), (2, 2), True),
        ((), (0, 0), True),
    ],
)
def test_consistency_check(log: tuple[int, ...], prev: tuple[int, int], accepted: bool) -> None:
    """5.3: a follower rejects an append unless its log has the preceding index and term."""
    c = Cluster("a", "b", "c", logs={"a": log})
    append(c, "a", 4, prev, 4)
    (reply,) = sent(c, ms.AppendReply)
    assert reply.success == accepted


def test_conflicting_entries_are_overwritten() -> None:
    """5.3: the leader's entries replace a follower's conflicting ones."""
    c = Cluster("a", "b", "c", logs={"a": (1, 2, 2, 2)})
    append(c, "a", 4, (1, 1), 3, 4)
    assert c.log_terms("a") == (1, 3, 4)


@pytest.mark.parametrize("count", [1, 2, 3])
def test_duplicate_entries_are_ignored(count: int) -> None:
    """5.5, figure 2: duplicate entries are ignored and do not truncate the log."""
    c = Cluster("a", "b", "c", logs={"a": (1, 1, 1)})
    append(c, "a", 1, (0, 0), *(1,) * count)
    assert c.log_terms("a") == (1, 1, 1)
    assert not [e for e in c["a"].effects if isinstance(e, fx.Persist) and (e.entries or e.truncate_from)]


def test_next_index_begins_just_after_the_last_entry() -> None:
    """5.3: a new leader starts each follower's nextIndex at the end of its own log."""
    c = Cluster("a", "b", "c", logs={"a": (1, 1), "b": (1,), "c": ()}, config=NO_PRE_VOTE)
    c.expire("a")
    c.deliver(lambda m: isinstance(m, ms.RequestVote | ms.VoteReply))
    assert {m.prev_index for m in sent(c, ms.AppendEntries, "a")} == {2}


def test_leader_log_is_append_only() -> None:
    """5.3, Leader Append-Only: a leader's log only grows."""
    c = Cluster("a", "b", "c", logs={"a": (1, 2), "b": (1, 1), "c": (1,)})
    c.elect("a")
    c.propose("a", "x")
    c.deliver()
    assert c.log_terms("a")[:2] == (1, 2)
    assert not [e for e in c["a"].effects if isinstance(e, fx.Persist) and e.truncate_from is not None]


# ---- 5.4 safety ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mine", "last", "granted"),
    [
        ((1, 1), (2, 1), True),
        ((1, 1), (1, 1), False),
        ((1, 1), (3, 1), True),
        ((1, 1), (1, 2), True),
        ((1, 2), (9, 1), False),
        ((), (0, 0), True),
    ],
)
def test_only_an_up_to_date_candidate_gets_the_vote(
    mine: tuple[int, ...], last: tuple[int, int], granted: bool
) -> None:
    """5.4.1: a vote requires a log at least as up-to-date as the voter's, by last term and then by length."""
    c = Cluster("a", "b", "c", logs={"a": mine})
    c.quiet()
    reply = vote(c, "a", 5, last)
    assert reply is not None
    assert reply.granted == granted


def test_older_terms_are_not_committed_by_counting() -> None:
    """5.4.2: majority replication alone does not commit an entry from an earlier term."""
    c = Cluster("a", "b", "c", logs={"a": (1, 2), "b": (1,), "c": (1,)}, config=NO_PRE_VOTE)
    c.quiet()
    c.expire("a")
    c.deliver(lambda m: isinstance(m, ms.RequestVote | ms.VoteReply))
    for id in "bc":
        c.deliver_event("a", ev.MessageReceived(ms.AppendReply(id, "a", 1, term(c, "a"), True, 2)))
    assert c["a"].raft.state.commit == 0
    c.deliver_event("a", ev.MessageReceived(ms.AppendReply("b", "a", 1, term(c, "a"), True, 3)))
    assert c["a"].raft.state.commit == 3


def test_duplicate_messages_are_harmless() -> None:
    """5.5: duplicate RPCs are harmless."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.propose("a", "x")
    for _ in range(3):
        for message in list(c.wire):
            c.pass_on(message)
    c.deliver()
    assert [server.state for server in c.servers.values()] == [["x"]] * 3


@pytest.mark.parametrize("what", ["vote", "append"])
def test_state_is_persisted_before_reply(what: str) -> None:
    """Figure 2: the term, vote and log are durable before a reply is sent."""
    c = Cluster("a", "b", "c")
    c.quiet()
    c["a"].auto_disk = False
    if what == "vote":
        c.deliver_event("a", ev.MessageReceived(ms.RequestVote("b", "a", 1, 1, 0, 0)))
    else:
        append(c, "a", 1, (0, 0), 1)
    assert not c.wire
    c["a"].sync(c.now)
    c.collect()
    assert len(c.wire) == 1
    assert c["a"].disk_hard.term == 1


# ---- 6 membership --------------------------------------------------------------------------------------------------


def joint(c: Cluster, *changes: ev.MembershipChange) -> None:
    """Start a change on leader `a` without delivering any messages."""
    c.deliver_event("a", ev.MembershipChangeRequested(99, changes))
    assert c["a"].raft.state.view.configuration.joint


def test_entries_go_to_all_servers_of_both_configurations() -> None:
    """6: a joint configuration replicates to both old and new members."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    joint(c, ev.MembershipChange("remove", "c"))
    assert {m.target for m in sent(c, ms.AppendEntries)} == {"b", "c"}


def test_a_server_of_either_configuration_may_lead() -> None:
    """6: both old and new voters are eligible to lead a joint configuration."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    joint(c, ev.MembershipChange("remove", "c"))
    c.deliver(lambda m: m.source == "a")
    c.drop()
    c["a"].crash()
    c.quiet()
    c.expire("c")  # c is only in C_old: b's vote gives a majority there, but C_new also needs a
    c.deliver()
    assert role(c, "c") == "pre_candidate"
    c.restart("a")
    c.quiet()
    c.expire("c")
    c.deliver()
    assert term(c, "c") == 2
    assert c.leader("c") or c["c"].raft.state.commit >= 3  # it led, and perhaps already committed its own removal


@pytest.mark.parametrize(
    ("answers", "committed"), [("b", False), ("d", False), ("bc", False), ("de", False), ("bd", True)]
)
def test_agreement_needs_separate_majorities(answers: str, committed: bool) -> None:
    """6: joint decisions need both majorities. For a b c -> a d e, a needs one of b, c and one of d, e."""
    c = Cluster("a", "b", "c", learners=("d", "e"), config=quick("", promotion_rounds_seconds=0))
    c.elect("a")
    for id in "de":
        c["a"].raft.state.lead.progress[id].caught_up = True
    joint(
        c,
        ev.MembershipChange("promote", "d"),
        ev.MembershipChange("promote", "e"),
        ev.MembershipChange("remove", "b"),
        ev.MembershipChange("remove", "c"),
    )
    index = c["a"].raft.state.log.last
    for id in answers:
        c.deliver_event("a", ev.MessageReceived(ms.AppendReply(id, "a", 1, term(c, "a"), True, index)))
    assert (c["a"].raft.state.commit >= index) == committed


def test_configuration_takes_effect_before_commit() -> None:
    """6: a configuration takes effect before it is committed."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    joint(c, ev.MembershipChange("remove", "c"))
    c.deliver(lambda m: m.target == "b")
    assert c["b"].raft.state.commit == 1
    assert c["b"].raft.state.view.configuration.joint


def test_new_servers_join_without_a_vote() -> None:
    """6: new members receive the log as learners, outside any quorum."""
    c = Cluster("a", "b", "c", joining=("d",))
    c.elect("a")
    c.deliver_event("a", ev.MembershipChangeRequested(1, (ev.MembershipChange("add", "d", 1),)))
    view = c["a"].raft.state.view
    assert view.learners == {"d"}
    assert view.voters == (("a", "b", "c"), ())
    assert {m.target for m in sent(c, ms.AppendEntries)} == {"b", "c", "d"}


def test_a_leader_outside_the_new_configuration_steps_down_when_it_is_committed() -> None:
    """6: a removed leader keeps replicating, without counting itself, until C_new commits, and then steps down."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    joint(c, ev.MembershipChange("remove", "a"))
    while c["a"].raft.state.view.configuration.joint:
        c.pass_on(c.wire.pop(0))
    index = c["a"].raft.state.log.last  # C_new reaches a and b, but a does not count and b is no majority
    c.deliver(lambda m: "c" not in (m.source, m.target))
    assert c["a"].raft.state.commit == index - 1
    assert c.leader("a")
    c.deliver()
    assert not c.leader("a")
    assert c["a"].raft.state.commit == index


def test_recent_leader_contact_blocks_vote_requests() -> None:
    """6: recent contact with a leader makes a server ignore vote requests and their terms."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    assert vote(c, "b", 9, (9, 9), source="c") is None
    assert term(c, "b") == 1
    c.now += c["b"].config.election_timeout_seconds + 0.001
    assert vote(c, "b", 9, (9, 9), source="c") is not None


# ---- 7 snapshots ---------------------------------------------------------------------------------------------------

SMALL = quick("", retain_entries=0, purge_step_entries=1)


def lagging() -> Cluster:
    """Leave c without entries that a and b have purged."""
    c = Cluster("a", "b", "c", config=SMALL)
    c.elect("a")
    c.partition("ab", "c")
    for word in ("x", "y", "z"):
        c.propose("a", word)
    c.deliver()
    c.heal()
    return c


def test_a_snapshot_goes_to_a_follower_that_needs_discarded_entries() -> None:
    """7: a follower gets a snapshot if its next entry has been purged."""
    c = lagging()
    assert c["a"].raft.state.log.first == 5
    c.advance(1)
    assert c["c"].state == ["x", "y", "z"]
    assert c["a"].exports == 1


def test_a_snapshot_carries_last_index_term_and_configuration() -> None:
    """7: a snapshot records its last index and term, and the configuration at that index."""
    c = lagging()
    c.now += 0.06
    c.wake()
    c.deliver(lambda m: not isinstance(m, ms.InstallSnapshot))
    (message,) = sent(c, ms.InstallSnapshot)
    assert (message.meta.index, message.meta.term, message.meta.configuration) == (4, 1, c.configuration)


def install(c: Cluster, target: str, index: int, term_: int, leader_term: int) -> None:
    """Build an empty snapshot that fits in one message."""
    from graft.raft import SnapshotMeta

    meta = SnapshotMeta("s", index, term_, c.configuration, 0, 0, "0")
    c[target].disk_staged = None
    c.deliver_event(target, ev.MessageReceived(ms.InstallSnapshot("z", target, 1, leader_term, meta, 0, b"", 0)))


def test_conflicting_snapshot_replaces_whole_log() -> None:
    """7: a snapshot that does not match the follower's log replaces all of it."""
    c = Cluster("a", "b", "c", logs={"a": (1, 1, 2)})
    install(c, "a", 3, 4, 5)
    assert (c["a"].raft.state.log.first, c["a"].raft.state.log.last) == (4, 3)
    assert c["a"].raft.state.commit == 3


def test_snapshot_of_prefix_keeps_later_entries() -> None:
    """7: a snapshot that matches a prefix of the log leaves later entries intact."""
    c = Cluster("a", "b", "c", logs={"a": (1, 1, 2)})
    install(c, "a", 2, 1, 5)
    assert c.log_terms("a") == (1, 1, 2)
    assert c["a"].raft.state.commit == 2
    assert not [e for e in c["a"].effects if isinstance(e, fx.SwitchToSnapshot)]


# ---- 8 clients -----------------------------------------------------------------------------------------------------


def test_follower_returns_leader_hint() -> None:
    """8: a non-leader rejects client requests with a leader hint."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    assert c.propose("b", "x") == fx.RefuseProposal(1, "not_leader", "a")


def test_a_leader_begins_its_term_with_a_no_op() -> None:
    """8: every leader starts its term with a no-op."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    entry = c["a"].disk_log[1]
    assert (entry.kind, entry.data) == (EntryKind.NOOP, b"")


def test_read_requires_quorum_confirmation() -> None:
    """8: the leader confirms its leadership with a quorum before serving a read."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.deliver_event("a", ev.ReadRequested(1))
    assert not [e for e in c["a"].answers if isinstance(e, fx.AnswerRead)]
    c.deliver(lambda m: m.target == "b" or m.source == "b")
    assert [e for e in c["a"].answers if isinstance(e, fx.AnswerRead)] == [fx.AnswerRead((1,), 1)]
