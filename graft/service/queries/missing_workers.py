"""The reason why no worker of an app can take the steps that wait in a lane."""

from __future__ import annotations

from graft.engine.operations.releases import fallback
from graft.engine.records import Lane
from graft.engine.state import State, app_requirements
from graft.namespaces import unqualified
from graft.plan.apps import AppRelease, release_key
from graft.reasons import parse_reason
from graft.statuses import NO_APP_WORKER


def no_worker_reason(state: State, lane: Lane) -> str:
    """Return why no worker of a lane's release, or of the current one, can run its steps, unless they are paused."""
    if lane.kind != "slot":
        return ""
    own = AppRelease(lane.app, lane.release)
    reason = ""
    for release in (own, fallback(state, own, lane.queue, is_function=lane.is_function)):
        requirements = app_requirements(release, lane.flow, lane.queue, is_function=lane.is_function)
        if state.placement.pause_of(requirements) is not None:
            return ""
        choice = state.placement.peek(requirements, state.members, state.meta.config)
        record = state.releases.get(release_key(*release))
        if choice.is_placeable and record is not None and record.has_workers:
            return ""
        reason = parse_reason(choice.reason).detail
    # Placement gives no reason while no member is live.
    return reason or f"{NO_APP_WORKER}{unqualified(lane.app)}, release {lane.release}, is connected"
