"""Views of apps and their releases, computed from the engine's state in O(unfinished runs)."""

from __future__ import annotations

from collections import Counter

from graft.api.deployments import AppView, ReleaseView
from graft.engine.operations.releases import awaits_release
from graft.engine.state import State
from graft.namespaces import belongs_to
from graft.plan.apps import AppRelease, release_key, release_of, slot_kind


def app_views(state: State, namespace: str | None = None) -> list[AppView]:
    """List the apps by stored name, including those that have runs but have never had a worker."""
    by_app: dict[str, list[ReleaseView]] = {}
    for (app, _), release in _release_views(state).items():
        if belongs_to(namespace, app):
            by_app.setdefault(app, []).append(release)
    return [_app_view(state, name, releases) for name, releases in sorted(by_app.items())]


def _app_view(state: State, name: str, releases: list[ReleaseView]) -> AppView:
    app = state.apps.get(name)
    current = "" if app is None else app.current
    releases.sort(key=lambda release: (release.release != current, -(release.registered_at or 0), release.release))
    if app is None:
        return AppView(name, tuple(releases))
    vacant_since = app.vacant_since + state.meta.clock_offset if app.vacant_since else None
    return AppView(name, tuple(releases), app.current, app.current_since, vacant_since)


def _release_views(state: State) -> dict[AppRelease, ReleaseView]:
    """Describe each release that is stored or has unfinished runs."""
    release_of_run = {run.no: own for run in state.live_runs() if (own := release_of(run.name, run.base))}
    parked_runs: set[int] = set()
    stranded_steps: Counter[AppRelease] = Counter()
    for key in state.blocked:
        step = state.steps[key]
        if step.run not in release_of_run:
            continue
        if state.is_stranded(step):
            stranded_steps[release_of_run[step.run]] += 1
        elif awaits_release(state, step):
            parked_runs.add(step.run)
    live = Counter(release_of_run.values())
    parked = Counter(release_of_run[run] for run in parked_runs)

    stored = {AppRelease(record.app, record.release) for record in state.releases.values()}
    members = [member for member in state.members.values() if member.live and not member.standby]
    views = {}
    for own in stored | live.keys():
        record = state.releases.get(release_key(*own))
        kind = slot_kind(*own, is_function=False)
        views[own] = ReleaseView(
            release=own.release,
            registered_at=None if record is None else record.registered_at,
            max_steps=sum(dict(member.slots).get(kind, 0) for member in members),
            running_steps=sum(state.ledger.used(member.id, kind) for member in members),
            live_runs=live[own],
            parked_runs=parked[own],
            steps_without_worker=stranded_steps[own],
        )
    return views
