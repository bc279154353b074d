"""A member's lease, with default times, under a leader that is slow to answer. Time is virtual."""

import heapq
import itertools
from types import SimpleNamespace

import msgspec
import pytest

from graft.engine.driver.observer import MemberObserver
from graft.member.cluster.lease_times import LeaseTimes
from graft.member.cluster.leases import UNKNOWN, Lease
from graft.transport.rpc_endpoint import RpcEndpoint, RpcReply

pytestmark = pytest.mark.pure

TIMES = LeaseTimes()


class Member(MemberObserver):
    """The member `b`, with its clock, its timers and its leader.

    `answer(n)` returns the delay of the reply to the nth renewal and its rejection, if any, or None to lose it.
    """

    member = "b"

    def __init__(self, answer):
        self.now = 0.0
        self.renewals = []
        self.deadlines = []
        self.losses = 0
        self.observers = [self]
        self.attempts = SimpleNamespace(incarnation=1, running=0)
        self.driver = SimpleNamespace(
            leader="a", leads=False, full=None, applied=0, when_applied=lambda *callbacks: None
        )
        self._answer = answer
        self._timers = []
        self._order = itertools.count()
        self.rpc = RpcEndpoint("b", 1, self)
        # A registration never completes, so the renewals end with the first incarnation.
        self.read_index = lambda done, patient: None
        self.lease = Lease(self, self.rpc, self, self, TIMES, None)
        self.lease.start_with_lease()

    def monotonic(self):
        return self.now

    def call_later(self, seconds, callback, *args):
        heapq.heappush(self._timers, (self.now + seconds, next(self._order), callback, args))

    def run_until(self, end):
        while self._timers and self._timers[0][0] <= end:
            self.now, _, callback, args = heapq.heappop(self._timers)
            callback(*args)

    def send(self, request):
        answer = self._answer(len(self.renewals))
        self.renewals.append(self.now)
        if answer is not None:
            delay, refused = answer
            grant = msgspec.msgpack.encode((0, TIMES.lease))
            reply = RpcReply("a", "b", request.incarnation, request.number, grant, refused)
            self.call_later(delay, self.rpc.receive, reply)

    def lease_renewed(self, until):
        self.deadlines.append(until)

    def lose_attempts(self):
        self.losses += 1

    def new_incarnation(self):
        self.attempts.incarnation += 1


@pytest.mark.parametrize("delay", [0.1, 0.99, 1.1, 2, 3])
def test_a_lease_lasts_while_the_leader_grants_it_slowly(delay):
    member = Member(lambda n: (delay, ""))
    member.run_until(100)
    assert member.lease.holds
    assert member.losses == 0
    # Late replies do not multiply the renewals.
    assert len(member.renewals) <= 100 / TIMES.period


@pytest.mark.parametrize("delay", [0.1, 0.99, 1.1, 2])
def test_a_slow_leader_keeps_its_own_lease(delay):
    member = Member(None)
    member.driver.leader = member.member
    member.engine = SimpleNamespace(state=SimpleNamespace(members={"b": SimpleNamespace(live=True, incarnation=1)}))
    member.read_index = lambda done, patient: member.call_later(delay, done, 0)
    member.run_until(100)
    assert member.lease.holds
    assert member.losses == 0


def test_a_late_grant_counts_from_its_own_request():
    member = Member(lambda n: (3, "") if n == 0 else None)
    member.run_until(100)
    assert member.deadlines == [TIMES.held, member.renewals[0] + TIMES.held]
    assert member.losses == 1


def test_an_overtaken_grant_does_not_shorten_the_lease():
    member = Member(lambda n: (2, "") if n == 0 else (0.1, ""))
    member.run_until(9)
    assert member.deadlines == [sent + TIMES.held for sent in [0, *member.renewals[1:]]]


def test_a_late_grant_does_not_revive_a_dead_incarnation():
    member = Member(lambda n: (2, "") if n == 0 else (0.1, UNKNOWN))
    member.run_until(4)
    assert member.attempts.incarnation == 2
    assert member.deadlines == [TIMES.held]
    assert not member.lease.holds


@pytest.mark.parametrize("delay", [1.1, 2, 3])
def test_a_member_that_a_slow_leader_has_declared_dead_registers_again_once(delay):
    member = Member(lambda n: (delay, UNKNOWN))
    member.run_until(100)
    assert member.attempts.incarnation == 2


def test_unanswered_renewals_are_forgotten():
    member = Member(lambda n: None)
    member.run_until(1000)
    assert len(member.renewals) > 500
    assert len(member.rpc._pending) <= TIMES.lease / TIMES.period
