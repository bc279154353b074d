"""Views of apps and their releases, from the counts of the census and the lanes."""

from __future__ import annotations

from collections import Counter, defaultdict

from graft.api.deployments import AppView, ReleaseView
from graft.engine import Engine
from graft.engine.census import ACTIVITIES, Topic
from graft.engine.records import ReleaseCounts
from graft.engine.state import State
from graft.namespaces import belongs_to
from graft.plan.apps import AppRelease, release_key, slot_kind, split_slot_kind
from graft.plan.named_queues import serving_kinds
from graft.reasons import parse_reason
from graft.service.queries.app_problems import waiting_release
from graft.service.queries.missing_workers import no_worker_reason, unserved_lines


def app_views(engine: Engine, namespace: str | None = None) -> list[AppView]:
    """List the apps by stored name, including those that have runs but have never had a worker."""
    by_app: dict[str, list[ReleaseView]] = {}
    for (app, _), release in _release_views(engine).items():
        if belongs_to(namespace, app):
            by_app.setdefault(app, []).append(release)
    return [_app_view(engine.state, name, releases) for name, releases in sorted(by_app.items())]


def _app_view(state: State, name: str, releases: list[ReleaseView]) -> AppView:
    app = state.apps.get(name)
    releases.sort(key=lambda release: (-(release.registered_at or 0), release.release))
    if app is None:
        return AppView(name, tuple(releases))
    releases.sort(key=lambda release: (release.release != app.current, release.release != app.candidate))
    vacant_since = app.vacant_since + state.meta.clock_offset if app.vacant_since else None
    waiting = waiting_release(app, state.releases_of(name))
    return AppView(name, tuple(releases), app.current, app.current_since, vacant_since, app.candidate, waiting)


def _percent(state: State, own: AppRelease) -> int:
    app = state.apps.get(own.app)
    if app is None:
        return 0
    ramped = app.percent if app.candidate and state.releases[release_key(app.name, app.candidate)].has_workers else 0
    return {app.current: 100 - ramped, app.candidate: ramped}.get(own.release, 0)


def _release_views(engine: Engine) -> dict[AppRelease, ReleaseView]:
    """Describe each release that is stored or has unfinished runs."""
    state = engine.state
    live = Counter[AppRelease]()
    parked = Counter[AppRelease]()
    stranded_steps = Counter[AppRelease]()
    for group in engine.census(*ACTIVITIES, Topic.AWAITS_CODE, Topic.STRANDED):
        if group.release is None:
            continue
        if group.topic == Topic.STRANDED:
            stranded_steps[group.release] += group.steps
        elif group.topic == Topic.AWAITS_CODE:
            parked[group.release] += len(group.runs)
        else:
            live[group.release] += len(group.runs)
    reasons = defaultdict[AppRelease | None, set[str]](set)
    for requirements, reason in state.placement.by_reason:
        reasons[split_slot_kind(requirements.kind)].add(reason)
    # The census does not count the runs that wait in lanes.
    for lane in state.lanes.values():
        own = AppRelease(lane.app, lane.release)
        live[own] += lane.runs
        if reason := no_worker_reason(state, lane):
            reasons[own].add(reason)
            stranded_steps[own] += lane.size
    for line, _ in unserved_lines(state):
        stranded_steps[AppRelease(line.app, line.release)] += line.size

    stored = {AppRelease(record.app, record.release) for record in state.releases.values()}
    members = [member for member in state.members.values() if member.live and not member.standby]
    views = {}
    for own in stored | live.keys():
        record = state.releases.get(release_key(*own))
        counts = state.release_counts.get(release_key(*own)) or ReleaseCounts()
        kind = slot_kind(*own, is_function=False)
        views[own] = ReleaseView(
            release=own.release,
            registered_at=None if record is None else record.registered_at,
            max_steps=sum(
                dict(member.slots)[group] for member in members for group in serving_kinds(member.slots, kind)
            ),
            running_steps=sum(state.ledger.occupied(member.id, kind) for member in members),
            live_runs=live[own],
            parked_runs=parked[own],
            steps_without_worker=stranded_steps[own],
            queues_without_worker=tuple(
                sorted({parse_reason(reason).unserved_queue for reason in reasons[own]} - {""})
            ),
            percent=_percent(state, own),
            is_withdrawn=record is not None and record.is_withdrawn,
            finished_runs=counts.finished,
            failed_runs=counts.failed,
        )
    return views
