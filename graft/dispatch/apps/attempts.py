"""The member's record of an app's attempt."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from graft.namespaces import namespace_of, qualify
from graft.plan import ErrorRecord
from graft.plan.apps import slot_kind
from graft.plan.calls import is_function
from graft.plan.hooks import flow_of
from graft.worker import Assignment, Outcome, Settle
from graft.worker.hosts.exchange import SentAttempt


class AppAttempt(SentAttempt):
    """An unsettled attempt of an app."""

    def __init__(self, assignment: Assignment, settle: Settle) -> None:
        super().__init__(assignment, settle)
        self.kind = kind_of(assignment)
        self.flow = flow_of(assignment.flow)
        self.send_cancel: Callable[[], None] | None = None  # set once a worker has it
        self.may_start = assignment.node.effect != "once"  # or else, once its worker's claim is committed
        self.uploaded: set[str] = set()  # the hashes of the files that its worker has supplied

    def lost(self, type: str, title: str) -> Outcome:
        return Outcome("lost", error=ErrorRecord(type, title, "", self.assignment.path, self.assignment.attempt))

    def failed(self, type: str, title: str) -> Outcome:
        return replace(self.lost(type, title), status="failed")


def stored_app(assignment: Assignment) -> str:
    assert assignment.app is not None, "the attempt does not belong to an app"
    return qualify(namespace_of(assignment.run_id), assignment.app.app)


def kind_of(assignment: Assignment) -> str:
    """Return the kind of slot that an attempt of an app occupies."""
    assert assignment.app is not None, "the attempt does not belong to an app"
    return slot_kind(stored_app(assignment), assignment.app.release, is_function=is_function(assignment.node))
