"""Pure Raft components: quorums, configurations, progress, transition tables, formatters and hard state."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from graft.raft import Configuration, Entry, EntryKind, HardState, Raft, RaftMember, RecoveredState, quorum
from graft.raft import effects as fx
from graft.raft import events as ev
from graft.raft import messages as ms
from graft.raft.events import MembershipChange
from graft.raft.membership import changes, configurations
from graft.raft.replication.progress import TRANSITIONS, Progress
from graft.raft.roles import TRANSITIONS as ROLES
from tests.raft.cluster import Cluster, founding, make_rng
from tests.raft.timing import quick
from tests.raft.trace import FORMATTERS
from tests.support.matrices import sampled

IDS = ("a", "b", "c", "d", "e", "f", "g")
groups = st.lists(st.sampled_from(IDS), min_size=1, unique=True).map(tuple)


# ---- quorum --------------------------------------------------------------------------------------------------------


@given(groups, groups | st.just(()), st.dictionaries(st.sampled_from(IDS), st.integers(0, 9)))
def test_quorum_value_is_highest_value_reached_by_both_majorities(
    incoming: tuple[str, ...], outgoing: tuple[str, ...], values: dict[str, int]
) -> None:
    def reached(v: int) -> bool:
        return all(
            2 * sum(values.get(id, 0) >= v for id in group) > len(group) for group in (incoming, outgoing) if group
        )

    got = quorum.quorum_value((incoming, outgoing), lambda id: values.get(id, 0))
    assert reached(got)
    assert not reached(got + 1)


@given(groups, groups | st.just(()), st.sets(st.sampled_from(IDS)), st.sets(st.sampled_from(IDS)))
def test_quorums_of_one_configuration_intersect(
    incoming: tuple[str, ...], outgoing: tuple[str, ...], one: set[str], two: set[str]
) -> None:
    voters = (incoming, outgoing)
    if quorum.has_quorum(voters, one) and quorum.has_quorum(voters, two):
        assert one & two & set(incoming)
        assert not outgoing or one & two & set(outgoing)


@given(groups, groups | st.just(()), st.dictionaries(st.sampled_from(IDS), st.booleans()))
def test_election_cannot_be_both_won_and_lost(
    incoming: tuple[str, ...], outgoing: tuple[str, ...], votes: dict[str, bool]
) -> None:
    voters = (incoming, outgoing)
    won = quorum.has_quorum(voters, [id for id, yes in votes.items() if yes])
    lost = quorum.is_vote_lost(voters, votes)
    assert not (won and lost)
    if set(incoming) | set(outgoing) <= set(votes):
        assert won != lost


def test_an_empty_set_has_no_quorum() -> None:
    assert not quorum.has_quorum(((), ()), {"a"})
    assert quorum.quorum_value(((), ()), lambda id: 9) == 0


# ---- membership ----------------------------------------------------------------------------------------------------

wishes = st.lists(
    st.builds(
        MembershipChange,
        st.sampled_from(["add", "promote", "demote", "remove", "dance"]),
        st.sampled_from(IDS),
        st.integers(0, 3),
        st.sampled_from(["voter", "learner", "executor", "king"]),
    ),
    min_size=1,
    max_size=4,
)


@sampled(100, st.lists(wishes, max_size=6), st.sets(st.sampled_from(IDS)))
def test_quorums_of_consecutive_configurations_intersect(
    wishes: list[list[MembershipChange]], caught_up: set[str]
) -> None:
    """After any changes, quorums overlap, executors never vote, and retired incarnations never return."""
    configuration = founding("a", "b", "c")
    chain = [configuration]
    for wish in wishes:
        try:
            first = changes.plan(chain[-1], wish, caught_up)
        except changes.InvalidChange:
            continue
        chain.append(first)
        if first.outgoing:
            chain.append(changes.leave_joint(first))
    for before, after in pairwise(chain):
        assert voters(after)[0], "somebody can vote"
        assert meet(voters(before), voters(after))
        executors = {(m.id, m.incarnation) for m in before.members if m.role == "executor"}
        assert not executors & {(m.id, m.incarnation) for m in after.members if m.role == "voter"}
        assert not set(before.retired) & {(m.id, m.incarnation) for m in after.members}
        assert [m.id for m in after.members] == sorted({m.id for m in after.members})


def voters(c: Configuration) -> quorum.Voters:
    return tuple(m.id for m in c.members if m.role == "voter"), tuple(m.id for m in c.outgoing)


def meet(one: quorum.Voters, two: quorum.Voters) -> bool:
    """Return whether both configurations share a voter set, which makes their quorums intersect."""
    return bool({frozenset(g) for g in one if g} & {frozenset(g) for g in two if g})


@given(st.lists(wishes, max_size=3), st.sets(st.sampled_from(IDS)))
def test_configuration_round_trip(wishes: list[list[MembershipChange]], caught_up: set[str]) -> None:
    configuration = founding("a", "b", learners=("c",), executors=("d",))
    for wish in wishes:
        try:
            configuration = changes.plan(configuration, wish, caught_up)
        except changes.InvalidChange:
            continue
        assert configurations.decode(configurations.encode(configuration)) == configuration
        configuration = changes.leave_joint(configuration)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (MembershipChange("add", "a", 1), "no_change"),
        (MembershipChange("add", "a", 2), "incarnation_in_use"),
        (MembershipChange("add", "x", 7), "incarnation_in_use"),
        (MembershipChange("add", "", 7), "invalid"),
        (MembershipChange("add", "y", 1, "king"), "invalid"),
        (MembershipChange("promote", "z"), "unknown_member"),
        (MembershipChange("promote", "a", 9), "unknown_member"),
        (MembershipChange("promote", "a"), "no_change"),
        (MembershipChange("promote", "c"), "not_caught_up"),
        (MembershipChange("promote", "d"), "invalid"),
        (MembershipChange("demote", "c"), "invalid"),
        (MembershipChange("demote", "d"), "no_change"),
        (MembershipChange("remove", "z"), "unknown_member"),
        (MembershipChange("dance", "a"), "invalid"),
    ],
)
def test_invalid_membership_change_is_rejected(change: MembershipChange, reason: str) -> None:
    base = founding("a", "b", learners=("c",), executors=("d",))
    old = Configuration(base.members, (), (("x", 7),))
    with pytest.raises(changes.InvalidChange, match=f"^{reason}$"):
        changes.plan(old, [change], set())


# ---- progress ------------------------------------------------------------------------------------------------------


def test_no_progress_state_is_terminal() -> None:
    assert {state for state, _ in TRANSITIONS} == {"probe", "replicate", "snapshot"} == set(TRANSITIONS.values())


def test_illegal_progress_transition_raises() -> None:
    p = Progress("b", 1, 0.0)
    with pytest.raises(KeyError):
        p.transition("installed", 0.0)


@sampled(100, st.lists(st.tuples(st.integers(1, 3), st.integers(0, 100)), max_size=12), st.data())
def test_inflight_window_tracks_unacknowledged_messages(sends: list[tuple[int, int]], data: st.DataObject) -> None:
    p = Progress("b", 1, 0.0)
    p.transition("accepted", 0.0)
    waiting: list[tuple[int, int]] = []
    for count, size in sends:
        last = p.next + count - 1
        p.record_sent(last, size, 0.0)
        waiting.append((last, size))
        if data.draw(st.booleans()):
            match = data.draw(st.integers(0, p.next - 1))
            p.record_ack(match, 0.0)
            waiting = [w for w in waiting if w[0] > match]
        assert list(p.inflight) == waiting
        assert p.inflight_bytes == sum(size for _, size in waiting)
        assert p.match < p.next


# ---- tables and formatters -----------------------------------------------------------------------------------------


def test_no_role_is_terminal() -> None:
    roles = {"follower", "pre_candidate", "candidate", "leader"}
    assert {role for role, _ in ROLES} == roles == set(ROLES.values())
    assert {cause for role, cause in ROLES if role == "leader"} == {"higher_term", "stepped_down"}


def test_every_message_event_and_effect_has_a_formatter() -> None:
    for union in (ms.Message, ev.Event, fx.Effect):
        assert set(union.__args__) <= set(FORMATTERS)


# ---- restarts ------------------------------------------------------------------------------------------------------


def test_restart_restores_hard_state() -> None:
    """The term, vote, entry terms and membership are restored without reading the log."""
    c = Cluster("a", "b", "c", joining=("d",))
    c.elect("a")
    c.propose("a", "x")
    c.deliver_event("a", ev.MembershipChangeRequested(1, (MembershipChange("add", "d", 1, "executor"),)))
    c.deliver()
    before = c["b"].raft.state
    c.restart("b")
    after = c["b"].raft.state
    assert (after.term, after.vote) == (before.term, before.vote)
    assert (after.log.first, after.log.last) == (before.log.first, before.log.last)
    assert after.log.runs() == before.log.runs()
    assert after.view.configuration == before.view.configuration
    assert after.commit == c["b"].disk_applied


def test_member_without_configuration_does_not_campaign() -> None:
    raft = Raft(quick("a"), RecoveredState(HardState(), restarted=False), make_rng(1), 0.0)
    for _ in range(5):
        deadline = raft.next_deadline()
        assert deadline is not None
        assert raft.handle(ev.DeadlinePassed(), deadline) == []
    assert raft.status().role == "follower"


def test_core_is_deterministic() -> None:

    def run() -> list[str]:
        c = Cluster("a", "b", "c")
        c.elect("a")
        for word in "xyz":
            c.propose("a", word)
        c.advance(1)
        return [repr(server.effects) for server in c.servers.values()]

    assert run() == run()


def test_backward_time_is_clamped() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    raft = c["a"].raft
    before = raft.next_deadline()
    raft.handle(ev.DeadlinePassed(), c.now - 100)
    assert raft.next_deadline() == before


def test_stopped_member_rejects_requests() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    raft = c["a"].raft
    assert raft.handle(ev.PersistFailed("EIO"), c.now)[-1] == fx.Stop("a write to the log failed: EIO")
    assert raft.next_deadline() is None
    assert raft.handle(ev.DeadlinePassed(), c.now + 9) == []
    assert raft.handle(ev.Proposed(1, b"x"), c.now) == [fx.RefuseProposal(1, "stopped")]
    assert raft.handle_many([ev.ReadRequested(2), ev.TransferRequested(3)], c.now) == [
        fx.RefuseRead((2,), "stopped"),
        fx.AnswerRequest(3, "stopped"),
    ]


def test_two_leaders_in_one_term_stop_the_process() -> None:
    c = Cluster("a", "b", "c")
    c.elect("a")
    message = ms.Heartbeat("b", "a", 1, 1, 0, 1)
    with pytest.raises(AssertionError, match="two leaders in term 1"):
        c["a"].raft.handle(ev.MessageReceived(message), c.now)


def test_a_committed_entry_is_never_truncated() -> None:
    """S15: even an append from a later term cannot replace committed entries."""
    c = Cluster("a", "b", "c")
    c.elect("a")
    c.propose("a", "x")
    c.deliver()
    bad = ms.AppendEntries("c", "b", 1, 9, 0, 0, tuple(Entry(i, 9, EntryKind.COMMAND, b"") for i in (1, 2, 3)), 0)
    c["b"].raft.handle(ev.MessageReceived(bad), c.now)
    assert c.log_terms("b")[:2] == (1, 1)  # the committed prefix is skipped


def test_memory_stays_bounded_while_follower_is_partitioned() -> None:
    """The window holds little more than the unsynced entries."""
    c = Cluster("a", "b", "c", config=quick("", max_window_bytes=1_000, retain_entries=100, purge_step_entries=10))
    c.elect("a")
    c.partition("ab", "c")
    for _ in range(40):
        for _ in range(10):
            c.propose("a", "x" * 20)
        c.deliver()
        log = c["a"].raft.state.log
        assert log.window_bytes <= 1_000 + 60
        assert len(log.run_starts) <= 3
        c.now += 0.01
        c.wake()
        c.deliver()
    assert c["a"].raft.state.log.first > 250


def test_members_are_compared_by_value() -> None:
    assert RaftMember("a", 1) == RaftMember("a", 1)
    assert RaftMember("a", 1) != RaftMember("a", 2)


def test_the_example_of_the_internals_page_runs() -> None:
    page = (Path(__file__).parents[2] / "docs" / "internals" / "raft.md").read_text()
    exec(page.split("```python\n")[1].split("```")[0], {})
