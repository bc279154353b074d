"""The member's record of an app's attempt."""

from __future__ import annotations

from typing import Protocol

from msgspec.structs import replace

from graft.dispatch.apps.names import kind_of
from graft.engine.records import Custody
from graft.plan import ErrorRecord
from graft.plan.hooks import flow_of
from graft.worker.assignment import Assignment, Outcome, Settle
from graft.worker.hosts.exchange import SentAttempt


class AttemptHolder(Protocol):
    """The worker that has an attempt: see `graft.dispatch.apps.connection`."""

    def cancel(self, attempt: AppAttempt) -> None: ...

    def close(self, reason: str) -> None: ...


class AppAttempt(SentAttempt):
    """An unsettled attempt of an app."""

    def __init__(self, assignment: Assignment, settle: Settle) -> None:
        super().__init__(assignment, settle)
        self.kind = kind_of(assignment)
        self.flow = flow_of(assignment.flow)
        self.worker: AttemptHolder | None = None
        self.custody: Custody | None = None  # set if its worker can reclaim it
        self.is_exclusive = False  # see `graft.engine.reclaims.is_exclusive`
        self.gate = ""  # its concurrency key, if it has passed the gate of that
        self.quota = 0  # how many starts of that key a worker may leave unconfirmed
        self.may_start = assignment.node.effect != "once"  # or else, once its worker's claim is committed
        self.uploaded: set[str] = set()  # the hashes of the files that its worker has supplied

    @property
    def worker_token(self) -> int:
        """The token by which its worker knows it."""
        return self.assignment.token if self.custody is None else self.custody.token

    @property
    def is_reclaimed(self) -> bool:
        return self.worker_token != self.assignment.token

    def lost(self, type: str, title: str) -> Outcome:
        return Outcome("lost", error=ErrorRecord(type, title, "", self.assignment.path, self.assignment.attempt))

    def failed(self, type: str, title: str) -> Outcome:
        return replace(self.lost(type, title), status="failed")
