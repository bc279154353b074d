"""Replicated state of apps: their releases, and which one is current.

The flows of the current release are ordinary deployments, so schedules, triggers and starts by name need no other
path. A release becomes current when it is first registered, or when the current one has had no worker for
`VACANCY_MS`. A worker of an earlier release that merely restarts or reconnects therefore takes nothing over.

`graft.engine.operations.releases` moves runs between releases.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import DeployFlow, RegisterRelease, RemoveDeployment
from graft.engine.effects import PlansReleased
from graft.engine.records import App, Deployment, Release, ReleaseFlow
from graft.engine.registries import deployments
from graft.engine.scheduler import fairness
from graft.engine.state import State
from graft.errors import PlanError
from graft.namespaces import namespace_of, unqualified
from graft.plan.apps import app_base, release_key, split_slot_kind

MAX_RELEASES: Final = 20
"""The number of releases of an app beyond which the oldest unused one is forgotten. It then counts as new."""


def register(s: State, command: RegisterRelease) -> str | None:
    """Record that a worker of a release has connected, or return the reason for rejecting it."""
    for flow in command.flows:
        if problem := _check_flow(s, command.app, flow):
            return problem

    app = s.apps.get(command.app)
    if app is None:
        app = App(name=command.app)
        s.add(app)
    release = s.releases.get(release_key(app.name, command.release))
    is_new = release is None
    if release is None:
        release = Release(name=release_key(app.name, command.release), app=app.name, release=command.release)
        release.registered_at = s.meta.clock
        s.add(release)
    s.edit(release)
    release.flows = command.flows
    release.note = command.note
    release.offered = fairness.next_number(s)

    if is_new:
        _make_current(s, app, release)
        _forget_old_releases(s, app)
    elif app.current == release.release:
        _deploy_flows(s, release)
    return None


def _check_flow(s: State, app: str, flow: ReleaseFlow) -> str | None:
    graph = s.plans.get(flow.plan)
    if graph is None:
        return deployments.NO_PLAN
    name = graph.plan.stored_name
    if namespace_of(name) != namespace_of(app):
        return f"the flow {graph.plan.name} is in another namespace"
    deployment = s.deployments.get(name)
    if deployment is not None and (owner := deployments.app_of(deployment)) != app:
        by = "" if owner is None else f" by the app {unqualified(owner)}"
        return f"a flow named {graph.plan.name} is already deployed{by}: rename one, or remove that deployment"
    try:
        deployments.check_rules(name, flow.schedules, flow.triggers)
    except PlanError as error:
        return str(error)
    return None


def _make_current(s: State, app: App, release: Release) -> None:
    s.edit(app)
    app.current = release.release
    app.current_since = s.meta.clock
    app.vacant_since = 0 if release.has_workers else s.meta.wall
    s.edit(release)
    release.offered = fairness.next_number(s)
    _deploy_flows(s, release)
    s.set_vacancy_timer(app)


def _deploy_flows(s: State, release: Release) -> None:
    """Make the deployments of an app match a release. Unchanged ones are left alone, with their paused schedules."""
    base = app_base(unqualified(release.app), release.release)
    flows = {s.plans[flow.plan].plan.stored_name: flow for flow in release.flows}
    for name, deployed in sorted(s.deployments.items()):
        if name not in flows and deployments.app_of(deployed) == release.app:
            deployments.remove(s, RemoveDeployment(name, deployed.revision))

    for name, flow in flows.items():
        deployment = s.deployments.get(name)
        # Something else may have taken the name while this release was not current.
        if deployment is not None and (deployments.app_of(deployment) != release.app or _runs(deployment, flow, base)):
            continue
        revision = 0 if deployment is None else deployment.revision
        command = DeployFlow(flow.plan, revision, base, "", flow.schedules, flow.triggers, flow.retention, release.note)
        deployments.deploy(s, command)


def _runs(deployment: Deployment, flow: ReleaseFlow, base: str) -> bool:
    """Return whether the current version of a deployment is this flow of this release."""
    version = deployment.current
    return version.base == base and flow == (version.plan, version.schedules, version.triggers, version.retention)


def _forget_old_releases(s: State, app: App) -> None:
    releases = s.releases_of(app.name)
    unused = [release for release in releases if not release.has_workers and release.release != app.current]
    for release in unused[: max(0, len(releases) - MAX_RELEASES)]:
        s.effects.append(PlansReleased(tuple(flow.plan for flow in release.flows)))
        s.delete(release)


def update_workers(s: State) -> bool:
    """Derive which releases have workers from the slots of the members. Return whether one has gained its first."""
    served: set[str] = set()
    for member in s.members.values():
        for kind, count in member.slots if member.live and not member.standby else ():
            if count and (found := split_slot_kind(kind)) is not None:
                served.add(release_key(*found))

    has_gained = False
    for name, release in sorted(s.releases.items()):
        if release.has_workers == (name in served):
            continue
        s.edit(release)
        release.has_workers = name in served
        if release.has_workers:
            release.offered = fairness.next_number(s)
            has_gained = True
        app = s.apps[release.app]
        if app.current == release.release:
            s.edit(app)
            app.vacant_since = 0 if release.has_workers else s.meta.wall
        s.set_vacancy_timer(app)
    return has_gained


def successors(s: State) -> list[Release]:
    """Return, for each app whose current release has no worker, the release that would replace it."""
    found = (s.successor_of(app) for _, app in sorted(s.apps.items()))
    return [release for release in found if release is not None]


def due_successors(s: State) -> list[Release]:
    """Return the successors whose time has come."""
    return [release for release in successors(s) if s.apps[release.app].replaced_at <= s.meta.wall]


def promote(s: State, release: Release) -> None:
    """Make a release current because the current one has had no worker for too long."""
    _make_current(s, s.apps[release.app], release)
