"""Replicated deployment state.

A deployment is a list of immutable versions and a pointer to the current one. Moving the pointer switches the flow's
schedules, triggers, pools and retention policy in the same command. A run copies its plan and base when it starts, so
nothing here affects it.

A rollback moves the pointer instead of appending a copy, so that repeated rollbacks go further back rather than
alternate between two versions.
"""

from __future__ import annotations

from typing import Final

from graft.engine.commands import ActivateVersion, DeployFlow, RemoveDeployment, SetSchedules
from graft.engine.effects import PlansReleased
from graft.engine.operations.removal import set_retention
from graft.engine.records import DeployedVersion, Deployment
from graft.engine.registries import schedules, triggers
from graft.engine.scheduler import pools
from graft.engine.state import State
from graft.errors import PlanError
from graft.namespaces import unqualified
from graft.plan.apps import release_of, split_app_base
from graft.plan.deployment import check_names, check_triggers, decode_schedule, decode_trigger

MAX_VERSIONS: Final = 20  # per flow
STALE: Final = "the deployment was changed in the meantime"
OWNS_SCHEDULES: Final = "the flow is deployed, so use `graft deploy` to change its schedules"
NO_PLAN: Final = "its plan is not registered"
UNKNOWN_VERSION: Final = "there is no such version"


def check_rules(flow: str, encoded_schedules: tuple[bytes, ...], encoded_triggers: tuple[bytes, ...]) -> None:
    """Raise PlanError unless the schedules and triggers are valid for a flow."""
    check_names(map(decode_schedule, encoded_schedules), unqualified(flow))
    check_triggers(map(decode_trigger, encoded_triggers), flow)


def app_of(deployment: Deployment) -> str | None:
    """Return the stored name of the app whose release a deployment runs, if any."""
    release = release_of(deployment.name, deployment.current.base)
    return None if release is None else release.app


def check_user_change(s: State, flow: str) -> str | None:
    """Return a rejection reason if a flow belongs to an app that has workers, which would contradict the change."""
    deployment = s.deployments.get(flow)
    app = None if deployment is None else app_of(deployment)
    if app is None or not any(release.has_workers for release in s.releases_of(app)):
        return None
    return f"the flow belongs to the app {unqualified(app)}: ship another release of that, or stop its workers first"


def deploy(s: State, command: DeployFlow, pauses: tuple[tuple[str, str], ...] = ()) -> int | str:
    """Return the number of the activated version, or a rejection reason. Unchanged content adds no version.

    `pauses` is the `Deployment.pauses` of a flow that is not deployed yet.
    """
    flow = s.plans[command.plan].plan.stored_name
    deployment = s.deployments.get(flow) or Deployment(name=flow, pauses=pauses)
    if command.revision != deployment.revision:
        return STALE
    try:
        check_rules(flow, command.schedules, command.triggers)
    except PlanError as error:
        return str(error)
    if flow not in s.deployments:
        s.add(deployment)
        # Dynamic schedules may have been waiting for their flow.
        s.changed_schedules.update(schedule.name for schedule in schedules.of_flow(s, flow))
    s.edit(deployment)
    content = command.plan, command.base, command.source, command.schedules, command.triggers, command.retention
    number = deployment.versions[-1].number + 1 if deployment.versions else 1
    version = DeployedVersion(*content, number, deployment.number, s.meta.clock, command.note)
    if version == deployment.version(deployment.number):
        version = deployment.current
    else:
        _append(s, deployment, version)
    _activate(s, deployment, version, command.note)
    return version.number


def _append(s: State, deployment: Deployment, version: DeployedVersion) -> None:
    """Add a version. At the limit, drop the oldest one that a rollback of it does not need."""
    versions = [*deployment.versions, version]
    if len(versions) > MAX_VERSIONS:
        dropped = versions.pop(1 if versions[0].number == version.replaced else 0)
        s.effects.append(PlansReleased((dropped.plan,)))
    deployment.versions = tuple(versions)


def activate(s: State, command: ActivateVersion) -> str | None:
    deployment = s.deployments.get(command.flow)
    if deployment is None or deployment.revision != command.revision:
        return STALE
    version = deployment.version(command.number)
    if version is None:
        return UNKNOWN_VERSION
    if (release := split_app_base(version.base)) is not None:
        return f"that version is the release {release.release} of the app {release.app}: start its workers instead"
    if rejection := check_user_change(s, command.flow):
        return rejection
    _activate(s, deployment, version, command.note)
    return None


def _activate(s: State, deployment: Deployment, version: DeployedVersion, note: str) -> None:
    s.edit(deployment)
    deployment.revision = s.index
    if deployment.number != version.number:
        deployment.number, deployment.activated_at, deployment.note = version.number, s.meta.clock, note
    schedules.declare(s, SetSchedules(version.plan, version.base, version.schedules))
    triggers.declare(s, deployment.name, version.triggers)
    pools.declare(s, pools.declared(s.plans[version.plan]).items())
    set_retention(s, s.plans[version.plan].plan, version.retention)


def remove(s: State, command: RemoveDeployment, *, is_final: bool = False) -> str | None:
    """Remove a deployment. Its dynamic schedules stay for a later release, unless the removal `is_final`."""
    deployment = s.deployments.get(command.flow)
    if deployment is None or deployment.revision != command.revision:
        return STALE
    for schedule in schedules.of_flow(s, command.flow):
        if is_final or not schedule.is_dynamic:
            schedules.delete(s, schedule)
    triggers.declare(s, command.flow, ())
    s.effects.append(PlansReleased(tuple(version.plan for version in deployment.versions)))
    s.delete(deployment)
    return None
