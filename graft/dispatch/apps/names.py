"""The names under which the engine knows the app of an attempt, and its kind of slot."""

from __future__ import annotations

from graft.namespaces import namespace_of, qualify
from graft.plan.apps import slot_kind
from graft.plan.calls import is_function
from graft.worker.assignment import Assignment


def stored_app(assignment: Assignment) -> str:
    assert assignment.app is not None, "the attempt does not belong to an app"
    return qualify(namespace_of(assignment.run_id), assignment.app.app)


def kind_of(assignment: Assignment) -> str:
    """Return the kind of slot that an attempt of an app occupies."""
    assert assignment.app is not None, "the attempt does not belong to an app"
    return slot_kind(stored_app(assignment), assignment.app.release, is_function=is_function(assignment.node))
