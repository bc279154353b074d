"""S20, S21 and S26: eligibility to lead, learner promotion, and leadership transfer."""

from __future__ import annotations

from collections import deque

from graft.raft import events as ev
from graft.raft.effects import AnswerRequest, Persist, RefuseProposal
from graft.raft.membership.configurations import decode
from graft.raft.messages import AppendReply, HeartbeatReply, Message, RequestVote, SnapshotReply, TimeoutNow
from graft.raft.pending import Transfer
from graft.raft.records import Configuration, EntryKind
from tests.simulators.raft.checks.invariants import Identity, Violation
from tests.simulators.raft.process import SimulatedProcess

Request = ev.MembershipChangeRequested | ev.TransferRequested | ev.VersionRequested
REPLIES = (AppendReply, HeartbeatReply, SnapshotReply)


class LeadershipOracle:
    """The leadership oracle.

    `_log_ends` is a history of (time, last index), `_acked` holds this term's acknowledgements, and `_ready` the
    followers that have caught up to within one round.
    """

    def __init__(self, process: SimulatedProcess) -> None:
        self.process = process
        self._log_ends: deque[tuple[float, int]] = deque([(process.now, process.watch.last)])
        self._term = 0
        self._acked: dict[Identity, int] = {}
        self._ready: set[Identity] = set()
        self._transfer: Transfer | None = None
        self._handover: Transfer | None = None
        self._transfer_since = self._handover_since = process.now
        self._notified: Transfer | None = None  # the last transfer for which TimeoutNow was sent
        self._overdue_us: int | None = None
        self._requests: dict[int, Request] = {}
        self._voter_in: Configuration | None = None  # caches the last configuration verified to include this voter

    def on_receive(self, message: Message) -> None:
        watch = self.process.watch
        if not isinstance(message, REPLIES) or not watch.leading or message.term != watch.term:
            return
        if self._term != watch.term:
            self._term = watch.term
            self._acked.clear()
            self._ready.clear()
        member = (message.source, message.incarnation)
        match = 0 if isinstance(message, HeartbeatReply) else message.match
        acked = self._acked[member] = max(match, self._acked.get(member, 0))
        if acked >= self._catch_up_index():
            self._ready.add(member)

    def _catch_up_index(self) -> int:
        """Return the lowest last index within the maximum duration of a catch-up round."""
        log_ends, since = self._log_ends, self.process.now - self.process.plan.election_seconds
        while len(log_ends) > 1 and log_ends[1][0] <= since:
            log_ends.popleft()
        return min(last for _, last in log_ends)

    def on_persist(self, effect: Persist) -> None:
        watch = self.process.watch
        for entry in effect.entries:
            if entry.kind == EntryKind.CONFIGURATION and watch.leading and entry.term == watch.term:
                self._check_promotions(watch.configuration, decode(entry.data))

    def _check_promotions(self, old: Configuration, new: Configuration) -> None:
        """Check that every new voter is a caught-up learner, or a standby, whose lag the operator checks."""
        roles = {(m.id, m.incarnation): m.role for m in old.members}
        for joining in new.members:
            member = (joining.id, joining.incarnation)
            before = roles.get(member)
            is_eligible = before in ("voter", "standby") or (before == "learner" and member in self._ready)
            if joining.role == "voter" and not is_eligible:
                text = f"{self.process.identity} promoted {member} ({before or 'not a member'})"
                raise Violation("S21", f"{text}, which acknowledged {self._acked.get(member, 0)} of {self._log_ends}")

    def on_send(self, message: RequestVote) -> None:
        """Check that a candidate is a voter in some configuration that could still take effect."""
        watch = self.process.watch
        committed = max((index for index, _ in watch.configurations if index <= watch.commit), default=0)
        for index, configuration in watch.configurations:
            if index >= committed and self._is_voter(configuration):
                return
        raise Violation("S20", f"{self.process.identity} campaigned without being a voter in {watch.configurations}")

    def _is_voter(self, configuration: Configuration) -> bool:
        voters = (*(m for m in configuration.members if m.role == "voter"), *configuration.outgoing)
        return any((m.id, m.incarnation) == self.process.identity for m in voters)

    def after_event(self) -> None:
        process, watch = self.process, self.process.watch
        last = watch.last
        if self._log_ends[-1][1] != last:
            self._log_ends.append((process.now, last))
        if process.leading and self._is_removed():
            raise Violation("S20", f"{process.identity} still leads after committing {watch.configurations[-1]}")
        self._check_transfers()

    def _is_removed(self) -> bool:
        """Return whether this leader's removal from the voters is committed and complete."""
        watch = self.process.watch
        index, configuration = watch.configurations[-1]
        settled = index <= watch.commit and not configuration.joint and watch.term_at(watch.commit) == watch.term
        if settled and configuration is not self._voter_in:
            if not self._is_voter(configuration):
                return True
            self._voter_in = configuration
        return False

    def on_timeout_now(self, message: TimeoutNow) -> None:
        """Check that the transfer target is a voter with the whole log, which it needs to win."""
        transfer, watch = self.process.raft.state.lead.transfer, self.process.watch
        if transfer is not None and transfer is self._notified:
            return  # a retransmission
        self._notified = transfer
        target = watch.configuration.find(message.target)
        if target is None or target.role != "voter":
            raise Violation("S26", f"{self.process.identity} sent TimeoutNow to non-voter {message.target}")
        acked = max((match for (id, _), match in self._acked.items() if id == message.target), default=0)
        # A leader that a failover has demoted cannot wait for the entries in flight.
        own = watch.configuration.find(self.process.identity[0])
        if acked < (watch.commit if own is not None and own.role == "standby" else watch.last):
            text = f"{self.process.identity} sent TimeoutNow to {message.target}"
            raise Violation("S26", f"{text}, which has acknowledged {acked} of {watch.last}")

    def _check_transfers(self) -> None:
        """Check that a transfer ends within one election timeout, and reports its outcome within two more.

        To tolerate clock jumps, a transfer must stay overdue for two heartbeats of true time.
        """
        state, now, plan = self.process.raft.state, self.process.now, self.process.plan
        if state.lead.transfer is None and state.handover is None:
            self._transfer = self._handover = self._overdue_us = None
            return
        if state.lead.transfer is not self._transfer:
            self._transfer, self._transfer_since = state.lead.transfer, now
        if state.handover is not self._handover:
            self._handover, self._handover_since = state.handover, now
        slack, timeout = 2 * plan.heartbeat_seconds, plan.election_seconds
        overdue = self._transfer is not None and now > self._transfer_since + timeout + slack
        overdue = overdue or (self._handover is not None and now > self._handover_since + 2 * timeout + slack)
        if not overdue:
            self._overdue_us = None
            return
        true_us = self.process.heap.now_us
        if self._overdue_us is None:
            self._overdue_us = true_us
        if true_us > self._overdue_us + 2_000_000 * plan.heartbeat_seconds:
            raise Violation("S26", f"{self.process.identity} has not finished {self._transfer or self._handover}")

    def on_rejection(self, effect: RefuseProposal) -> None:
        """Check that proposals are rejected as `transferring` only during a transfer."""
        if effect.reason == "transferring" and self.process.raft.state.lead.transfer is None:
            raise Violation("S26", f"{self.process.identity} rejected a write with no transfer in progress")

    def before_event(self, event: ev.Event) -> None:
        if isinstance(event, ev.MembershipChangeRequested | ev.TransferRequested | ev.VersionRequested):
            self._requests[event.request] = event

    def on_response(self, effect: AnswerRequest) -> None:
        """Check that a request's reported outcome matches what happened."""
        request, state, member = (
            self._requests.pop(effect.request, None),
            self.process.raft.state,
            self.process.identity,
        )
        if request is None:
            raise Violation("S26", f"{member} responded twice: {effect}")
        if isinstance(request, ev.TransferRequested):
            is_consistent = effect.reason == "" if request.target == effect.leader else effect.reason != ""
            if request.target is not None and effect.reason in ("", "timed_out") and not is_consistent:
                raise Violation("S26", f"{member} responded to {request} with {effect}")
        elif effect.reason:
            return
        elif isinstance(request, ev.VersionRequested):
            if state.version < request.version:
                raise Violation("S22", f"{member} completed {request}, but the version is {state.version}")
        else:
            committed = next(c for index, c in reversed(state.configurations) if index <= state.commit)
            if committed.joint or not all(_is_done(change, committed) for change in request.changes):
                raise Violation("S20", f"{member} completed {request}, but committed {committed}")


def _is_done(change: ev.MembershipChange, configuration: Configuration) -> bool:
    member = configuration.find(change.id)
    if change.op == "add":
        return member is not None and member.incarnation == change.incarnation
    if change.op == "remove":
        return member is None or member.incarnation != change.incarnation != 0
    demoted = "standby" if change.role == "standby" else "executor"
    return member is not None and member.role == ("voter" if change.op == "promote" else demoted)
