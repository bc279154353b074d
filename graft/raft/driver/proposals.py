"""Tracking of local proposals until they are applied or known to be lost::

    waiting --> submitted to the core --> appended at (index, term) --> applied

An appended proposal is lost once an entry from a later term is applied at or before its index.

A client's proposal has a `rejected` callback, which also fires if leadership is lost and the outcome is unknown.
Commands have natural keys, so retrying is safe. A proposal without that callback is internal: if it is rejected or
lost, it waits until this member can propose it again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from graft import raft
from graft.errors import Rejected
from graft.raft import effects as fx
from graft.raft import events as ev

MAX_PENDING_BYTES: Final = 64 << 20
TRANSIENT_REASONS: Final = frozenset({"overloaded", "transferring"})

ResultCallback = Callable[[Any], None]
ErrorCallback = Callable[[Exception], None]


class Proposal(msgspec.Struct, frozen=True, eq=False):
    command: Any
    data: bytes
    done: ResultCallback | None
    rejected: ErrorCallback | None


Merge = Callable[[list[Proposal], int], Iterable[Proposal]]
"""A function of some proposals and the largest entry size, which returns equivalent proposals in the same order."""


class _Appended(msgspec.Struct, frozen=True):
    term: int
    proposal: Proposal


class Proposals:
    """The pending proposals. `is_stalled` pauses submission after a transient rejection, until the next apply."""

    def __init__(self, max_entry_bytes: int) -> None:
        self._max_entry_bytes = max_entry_bytes
        self._waiting: deque[Proposal] = deque()
        self._pending_bytes = 0
        self._submitted: dict[int, Proposal] = {}
        self._appended: dict[int, _Appended] = {}
        self._requests = 0
        self._newest_term = 0  # among applied entries
        self.is_stalled = False

    def __bool__(self) -> bool:
        """Return whether any proposals are ready to submit."""
        return bool(self._waiting) and not self.is_stalled

    def add(self, proposal: Proposal) -> None:
        self._waiting.append(proposal)
        self._pending_bytes += len(proposal.data)

    def check_size(self, size: int) -> None:
        """Assert that a command fits in an entry, since internal proposals cannot be rejected."""
        assert size <= self._max_entry_bytes, f"command of {size} bytes exceeds the limit of {self._max_entry_bytes}"

    def admission_error(self, size: int) -> Rejected | None:
        """Return the error with which to reject a client's proposal of `size` bytes, if any."""
        if size > self._max_entry_bytes:
            return Rejected(
                f"the request is {size} bytes, but a log entry is limited to {self._max_entry_bytes}",
                reason="too_large",
            )
        if self._pending_bytes + size > MAX_PENDING_BYTES:
            return Rejected("too many requests are waiting for the disk", reason="overloaded", hint="try again later")
        return None

    def take(self, limit: int, merge: Merge) -> list[ev.Event]:
        """Dequeue up to `limit` proposals as events for the core."""
        taken: list[Proposal] = []
        while self._waiting and len(taken) < limit:
            proposal = self._waiting.popleft()
            self._pending_bytes -= len(proposal.data)
            taken.append(proposal)
        events: list[ev.Event] = []
        for proposal in merge(taken, self._max_entry_bytes) if len(taken) > 1 else taken:
            self._requests += 1
            self._submitted[self._requests] = proposal
            events.append(ev.Proposed(self._requests, proposal.data))
        return events

    def on_accepted(self, effect: fx.AcceptProposal) -> None:
        self._appended[effect.index] = _Appended(effect.term, self._submitted.pop(effect.request))

    def on_rejected(self, effect: fx.RefuseProposal) -> None:
        proposal = self._submitted.pop(effect.request)
        if effect.reason in TRANSIENT_REASONS:
            self.is_stalled = True
        self._fail_or_requeue(proposal, rejection_error(effect.reason, effect.leader))

    def _fail_or_requeue(self, proposal: Proposal, error: Rejected) -> None:
        if proposal.rejected is None:
            self.add(proposal)
        else:
            proposal.rejected(error)

    def on_applied(self, entry: raft.Entry) -> Proposal | None:
        """Record that `entry` is being applied, and return its proposal if it is local."""
        self.is_stalled = False
        if entry.term > self._newest_term:
            self._newest_term = entry.term
            self._drop_before_term(entry.term)
        appended = self._appended.pop(entry.index, None)
        return None if appended is None else appended.proposal

    def _drop_before_term(self, term: int) -> None:
        """Fail or requeue the proposals from before `term`, which can no longer commit."""
        for index in [index for index, appended in self._appended.items() if appended.term < term]:
            self._fail_or_requeue(
                self._appended.pop(index).proposal, Rejected("another leader overwrote the request", reason="lost")
            )

    def on_step_down(self, leader: str | None) -> None:
        """Reject client proposals after losing leadership."""
        for index in [index for index, appended in self._appended.items() if appended.proposal.rejected is not None]:
            self._fail_or_requeue(self._appended.pop(index).proposal, unknown_outcome_error(leader))
        for proposal in list(self._waiting):
            if proposal.rejected is not None:
                self._waiting.remove(proposal)
                self._pending_bytes -= len(proposal.data)
                proposal.rejected(rejection_error("not_leader", leader))

    def on_snapshot(self, index: int) -> None:
        """Fail or requeue the proposals covered by a snapshot at `index`, whose outcome is unknown."""
        for old in [old for old in self._appended if old <= index]:
            self._fail_or_requeue(self._appended.pop(old).proposal, unknown_outcome_error(None))

    def reject_clients(self) -> None:
        """Reject all client proposals at shutdown."""
        pending = [
            *self._waiting,
            *self._submitted.values(),
            *(appended.proposal for appended in self._appended.values()),
        ]
        self._waiting.clear()
        self._submitted.clear()
        self._appended.clear()
        for proposal in pending:
            if proposal.rejected is not None:
                proposal.rejected(stopping_error())


def rejection_error(reason: str, leader: str | None) -> Rejected:
    if reason == "not_leader":
        return Rejected("this member is not the leader", reason=reason, hint=retry_hint(leader), leader=leader)
    return Rejected(f"the proposal was rejected: {reason}", reason=reason, hint="try again", leader=leader)


def unknown_outcome_error(leader: str | None) -> Rejected:
    return Rejected(
        "this member lost leadership before the request was committed; it may still take effect",
        reason="unknown",
        hint=retry_hint(leader),
        leader=leader,
    )


def stopping_error() -> Rejected:
    return Rejected("this Graft process is stopping", reason="stopping", hint="try again when it has restarted")


def retry_hint(leader: str | None) -> str:
    return "try again in a moment" if leader is None else f"ask {leader}"
