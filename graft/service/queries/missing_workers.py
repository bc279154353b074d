"""The reason why no worker of an app can take the steps that wait in a lane, or the runs that wait at a gate."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from graft.engine.operations.releases import fallback
from graft.engine.records import GateLine, Lane, Run
from graft.engine.scheduler import gates
from graft.engine.state import State, app_requirements
from graft.namespaces import unqualified
from graft.plan.apps import AppRelease, release_key
from graft.reasons import parse_reason
from graft.statuses import NO_APP_WORKER

MAX_LINES: Final = 1000  # The first run of each may have to be read from disk.


def describe_absence(waiter: Lane | GateLine) -> str:
    return f"{NO_APP_WORKER}{unqualified(waiter.app)}, release {waiter.release}, is connected"


def unserved_lines(state: State) -> Iterator[tuple[GateLine, Run]]:
    """Yield the lines at gates that wait for a worker of their app, each with its first run."""
    lines = (line for gate in state.gates.values() for line in gate.lines if not gates.has_worker(state, line))
    for line in islice(lines, MAX_LINES):
        if (head := state.keys.head(line.name)) is not None and (run := state.unfinished_run(head[1][0])) is not None:
            yield line, run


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
    return reason or describe_absence(lane)
