"""S19: the conditions for requesting and granting votes.

After hearing from a leader, a member must not support another for one election timeout on its own clock. With lease
reads, it also waits for the maximum timeout after a restart (thesis 4.2.3, 6.4.1). Leadership transfers are exempt.
"""

from __future__ import annotations

from math import inf

from graft.raft.messages import AppendEntries, Heartbeat, InstallSnapshot, Message, RequestVote, VoteReply
from tests.simulators.raft.checks.invariants import Violation, voter_sets
from tests.simulators.raft.process import SimulatedProcess

FROM_LEADER = (AppendEntries, Heartbeat, InstallSnapshot)
ROUNDING = 1e-6  # seconds: deadlines are sums of floats


class VotingOracle:
    """The voting oracle. `contact` is the local time of the last message from a leader."""

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self.contact = -inf
        plan, watch = process.plan, process.watch
        alone = voter_sets(watch.configuration) == [[process.identity]]
        waits = plan.lease_reads and process.restarted and not alone
        self.grace_until = process.now + 2 * plan.election_seconds if waits else -inf
        self._request: RequestVote | None = None
        self._before: tuple[int, str | None, float] = (0, None, 0.0)

    def on_receive(self, message: Message) -> None:
        process = self.process
        if isinstance(message, FROM_LEADER) and message.term >= process.watch.term and message.target == process.id:
            self.contact = self.process.now
        self._request = message if type(message) is RequestVote else None
        if self._request is not None:
            self._before = self._election_state()

    def _election_state(self) -> tuple[int, str | None, float]:
        watch = self.process.watch
        return watch.term, watch.vote, self.process.raft.state.election_deadline

    def is_vote_withheld(self) -> bool:
        """Return whether the member is bound by its promise not to vote."""
        timeout = self.process.plan.election_seconds
        return self.process.now < max(self.contact + timeout, self.grace_until) - ROUNDING

    def on_send(self, message: Message) -> None:
        if type(message) is VoteReply and message.granted:
            self._check_grant(message)
        elif type(message) is RequestVote:
            self._check_request(message)

    def _check_grant(self, reply: VoteReply) -> None:
        request, watch, member = self._request, self.process.watch, self.process.identity
        if request is None or (request.source, request.pre_vote, request.term) != (
            *(reply.target, reply.pre_vote, reply.term),
        ):
            raise Violation("S19", f"{member} sent {reply}, which does not match request {request}")
        if request.term <= watch.term if request.pre_vote else request.term != watch.term:
            raise Violation("S19", f"{member} granted {request} in term {watch.term}")
        last_entry = (watch.term_at(watch.last) or 0, watch.last)
        if (request.last_term, request.last_index) < last_entry:
            raise Violation("S19", f"{member} granted {request}, but its log ends at {last_entry}")
        if (
            self.process.plan.check_quorum
            and not self.process.leading
            and not request.transfer
            and self.is_vote_withheld()
        ):
            raise Violation("S19", f"{member} granted {request} despite its promise to a leader")

    def _check_request(self, request: RequestVote) -> None:
        process, watch = self.process, self.process.watch
        if (request.last_index, request.last_term) != (watch.last, watch.term_at(watch.last)):
            raise Violation("S19", f"{process.identity} sent {request}, but its log ends at {watch.last}")
        if request.term != watch.term + request.pre_vote:
            raise Violation("S19", f"{process.identity} sent {request} in term {watch.term}")
        if process.plan.check_quorum and not request.transfer and self.is_vote_withheld():
            raise Violation("S19", f"{process.identity} sent {request} despite its promise to a leader")

    def _check_own_vote(self) -> None:
        """Check that a candidate counts its own vote only once it is synced."""
        state, hard = self.process.raft.state, self.process.image.hard
        if state.votes.get(state.id) and (hard.term, hard.vote) != (state.term, state.id):
            stored = f"synced: {hard.term}, {hard.vote}"
            raise Violation("S19", f"{self.process.identity} counts its own vote in term {state.term}; {stored}")

    def on_transmit(self, message: Message) -> None:
        """Check that a vote request's term, self-vote and last entry are synced."""
        if type(message) is not RequestVote or message.pre_vote:
            return
        process, image = self.process, self.process.image
        hard = image.hard
        if (hard.term, hard.vote) != (message.term, process.id):
            raise Violation("S19", f"{process.identity} sent {message}; synced: {hard.term}, {hard.vote}")
        if process.raft.state.role != "candidate":  # already defeated, and may have truncated its log
            return
        if image.stored_term(message.last_index) not in (message.last_term, None):
            raise Violation("S19", f"{process.identity} sent {message}, but its stored log differs")
        if message.last_index > image.last:
            raise Violation("S19", f"{process.identity} sent {message}, but has synced only up to {image.last}")

    def after_event(self) -> None:
        if self.process.raft.state.role == "candidate":
            self._check_own_vote()
        request, self._request = self._request, None
        if request is None or not request.pre_vote:
            return
        after = self._election_state()
        if after != self._before:
            raise Violation("S19", f"{request} changed {self.process.identity} from {self._before} to {after}")
