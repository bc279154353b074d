"""Views of the named queues of apps, from the census, the lanes and the pauses. No waiting run is visited."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator

from graft.api.resources import NamedQueueView
from graft.engine import Engine
from graft.engine.backlog import rows
from graft.engine.driver.state.view import StateView
from graft.engine.records import Lane
from graft.engine.state import State
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan.apps import release_key, split_slot_kind
from graft.plan.named_queues import DEFAULT_QUEUE, AppQueue, queue_key, split_group_kind
from graft.service.queries.apps import app_views


def named_queue_views(engine: Engine, view: StateView, namespace: str | None = None) -> list[NamedQueueView]:
    """List the queues that are declared, served, paused or in use, by stored name. Their `workers` are not counted."""
    state = engine.state
    lengths = Counter[AppQueue]()
    running = Counter[AppQueue]()
    since = defaultdict[AppQueue, list[int]](list)
    for queue, steps in engine.queue_census().items():
        running[queue] = len(steps.running)
        lengths[queue] = len(steps.waiting)
        if steps.waiting:
            since[queue].append(steps.waiting.first()[0])
    for lane in state.lanes.values():
        if lane.kind == "slot" and not lane.is_function and belongs_to(namespace, lane.app):
            queue = AppQueue(lane.app, lane.queue or DEFAULT_QUEUE)
            lengths[queue] += lane.size + lane.extra_steps
            since[queue] += _earliest_waits(state, lane)

    unserved = {
        AppQueue(app.name, name)
        for app in app_views(engine, namespace)
        for release in app.releases
        for name in release.queues_without_worker
    }
    views = []
    for queue in sorted({*lengths, *_known_queues(state, view, namespace)}):
        if not belongs_to(namespace, queue.app):
            continue
        pause = state.queue_pauses.get(queue_key(*queue))
        views.append(
            NamedQueueView(
                app=queue.app,
                name=queue.name,
                length=lengths[queue],
                running=running[queue],
                oldest_queued_at=min(since[queue], default=None),
                workers=0,
                paused=pause is not None,
                paused_at=None if pause is None else pause.since,
                pause_note="" if pause is None else pause.note,
                lacks_worker=queue in unserved,
            )
        )
    return views


def paused_queue_names(state: State) -> tuple[str, ...]:
    """Name the paused queues of all namespaces, for the review after a recovery."""
    pauses = state.queue_pauses.values()
    return tuple(sorted(f"{pause.queue} of {unqualified(pause.app)} in {namespace_of(pause.app)}" for pause in pauses))


def _earliest_waits(state: State, lane: Lane) -> Iterator[int]:
    """Yield the start of a lane's longest wait. Runs that earlier rules have shelved are only indexed by their age."""
    index = rows.by_wait(lane.name)
    if (row := state.shelf.first(index)) is not None:
        yield rows.time_of(row)
    first = state.shelf.first(rows.by_age(lane.name))
    run = None if first is None else state.shelf.record(rows.run_of(first))
    if run is not None and run.shelved is not None and not any(row.startswith(index) for row in run.shelved.rows):
        yield run.queued_since + state.meta.clock_offset if run.queued_since else run.started_wall


def _known_queues(state: State, view: StateView, namespace: str | None) -> Iterator[AppQueue]:
    """Yield the queues that exist even without steps: those that a pause, a worker or a current release names."""
    for pause in state.queue_pauses.values():
        yield AppQueue(pause.app, pause.queue)
    for member in state.members.values():
        for kind, count in member.slots if member.live else ():
            if count and (release := split_slot_kind(kind)) is not None:
                yield from (AppQueue(release.app, name) for name in split_group_kind(kind)[1])
    for app in state.apps.values():
        if not belongs_to(namespace, app.name):
            continue
        yield AppQueue(app.name, DEFAULT_QUEUE)
        for flow in state.releases[release_key(app.name, app.current)].flows:
            yield from (AppQueue(app.name, name) for name in view.queues_of(flow.plan))
