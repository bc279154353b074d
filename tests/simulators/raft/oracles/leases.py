"""S23: every lease read is justified by an independently computed lease (thesis 6.4.1).

A quorum's promises last for an election timeout from the *start* of their round, less the allowed clock drift. Rounds
before the latest configuration do not count, and `TimeoutNow` ends leases for the term.

This oracle uses only rounds and replies. In true time, the invariant is simply that no later term has a leader while a
lease read is served.
"""

from __future__ import annotations

from graft.raft import events as ev
from graft.raft.effects import AnswerRead
from graft.raft.messages import Heartbeat, HeartbeatReply, Message, TimeoutNow
from tests.simulators.raft.checks.invariants import Violation, voter_sets
from tests.simulators.raft.process import SimulatedProcess

ROUNDING = 1e-6  # seconds


class LeaseOracle:
    """The lease oracle.

    `_promised` holds each follower's latest promised round, and `_valid_from` the current configuration's first round.
    """

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self._term = 0
        self._round_starts: dict[int, float] = {}
        self._promised: dict[tuple[str, int], int] = {}
        self._valid_from = 1
        self._tainted = False
        self._answered: set[int] = set()
        self._expected = False

    @property
    def is_disabled(self) -> bool:
        """True if `TimeoutNow` was sent in this term."""
        return self._tainted and self._term == self.process.watch.term

    def _update_term(self) -> None:
        term = self.process.watch.term
        if term != self._term:
            self._term, self._valid_from, self._tainted = term, 1, False
            self._round_starts.clear()
            self._promised.clear()

    def on_receive(self, message: Message) -> None:
        if type(message) is HeartbeatReply and message.lease and message.term == self._term:
            member = (message.source, message.incarnation)
            self._promised[member] = max(message.round, self._promised.get(member, 0))

    def on_send(self, message: Message) -> None:
        if type(message) is Heartbeat and message.round:
            self._update_term()
            self._round_starts.setdefault(message.round, self.process.now)
        elif type(message) is TimeoutNow:
            self._update_term()
            self._tainted = True

    def configuration_changed(self) -> None:
        """Invalidate all rounds so far."""
        self._update_term()
        self._valid_from = max(self._round_starts, default=0) + 1

    def expiry(self, first_round: int) -> float | None:
        """Return the lease expiry justified by rounds from `first_round` on, if any."""
        round = min((self._quorum_round(voters) for voters in voter_sets(self.process.watch.configuration)), default=0)
        if round < first_round or round not in self._round_starts:
            return None
        return self._round_starts[round] + self.process.plan.election_seconds / (1 + self.process.plan.max_clock_drift)

    def _quorum_round(self, voters: list[tuple[str, int]]) -> int:
        """Return the latest round promised by a majority of `voters`, which may include the leader."""
        newest, leader = max(self._round_starts, default=0), self.process.identity
        rounds = sorted(
            (newest if member == leader else self._promised.get(member, 0) for member in voters), reverse=True
        )
        return rounds[len(voters) // 2]

    def on_response(self, effect: AnswerRead) -> None:
        if effect.valid_until is None:
            return
        self._answered.update(effect.requests)
        if voter_sets(self.process.watch.configuration) == [[self.process.identity]]:
            return  # a sole voter needs no promises
        self._update_term()
        if self.process.watch.term_at(self.process.watch.commit) != self._term:
            raise Violation("S23", f"{self.process.identity} served a lease read before committing in its term")
        transfer, expiry = self.process.raft.state.lead.transfer, self.expiry(self._valid_from)
        if self._tainted or transfer is not None:
            raise Violation("S23", f"{self.process.identity} served a lease read after starting a transfer")
        if expiry is None or effect.valid_until > expiry + ROUNDING:
            until = f"until {effect.valid_until}, expected at most {expiry}"
            raise Violation("S23", f"{self.process.identity} claimed a lease {until}; now: {self.process.now}")
        if self.process.now > effect.valid_until + ROUNDING:
            raise Violation("S23", f"{self.process.identity} used a lease that expired at {effect.valid_until}")

    def before_event(self, event: ev.Event) -> None:
        self._expected = type(event) is ev.ReadRequested and event.lease and self.is_valid()

    def after_event(self, event: ev.Event) -> None:
        """Check that a read used the lease if it was certainly valid."""
        if type(event) is not ev.ReadRequested:
            return
        if self._expected and event.request not in self._answered:
            raise Violation("S23", f"{self.process.identity} did not use its valid lease")
        self._answered.clear()

    def is_valid(self) -> bool:
        """Return whether the lease is certainly valid, at least a full round after any configuration change."""
        process, watch = self.process, self.process.watch
        state = process.raft.state
        if not (process.plan.lease_reads and process.leading and self._term == watch.term):
            return False
        if self._tainted or state.lead.transfer is not None or watch.term_at(watch.commit) != watch.term:
            return False
        expiry = self.expiry(self._valid_from + 1)
        return expiry is not None and self.process.now < expiry - ROUNDING
