"""Conversion of stored deployments to response records."""

from __future__ import annotations

from difflib import get_close_matches

from graft.api.deployments import Deploy, DeploymentSummary, DeploymentView, VersionView
from graft.engine.deployed_versions import DeployedVersion
from graft.engine.records import Deployment
from graft.engine_driver.state.view import StateView, missing_error
from graft.errors import UnknownFlow
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan import Plan
from graft.plan.retention import RunRetention
from graft.plan.schedules import decode_schedule
from graft.plan.triggers import decode_trigger
from graft.queries.trigger_views import trigger_views


def deployment_summary(view: StateView, deployment: Deployment) -> DeploymentSummary:
    version = deployment.current
    return DeploymentSummary(
        deployment.name,
        _plan(view, version).doc,
        version.number,
        deployment.activated_at,
        deployment.note,
        len(version.schedules),
        len(version.triggers),
    )


def deployment_view(view: StateView, name: str, number: int = 0) -> DeploymentView:
    """Return a deployment with version `number`, or the current one for 0. Raises UnknownFlow."""
    deployment = find_deployment(view, name)
    version = find_version(deployment, number or deployment.number)
    content = Deploy(
        _plan(view, version),
        version.base,
        version.source,
        tuple(map(decode_schedule, version.schedules)),
        tuple(map(decode_trigger, version.triggers)),
        RunRetention(*version.retention),
    )
    versions = tuple(
        VersionView(stored.number, stored.replaced, stored.deployed_at, stored.note, stored.plan)
        for stored in reversed(deployment.versions)
    )
    triggers = trigger_views(view, name, deployment.current.triggers)
    return DeploymentView(deployment_summary(view, deployment), versions, version.number, content, triggers)


def find_deployment(view: StateView, name: str) -> Deployment:
    """Return a deployment, or raise UnknownFlow."""
    deployment = view.deployment(name)
    if deployment is None:
        names = [unqualified(other.name) for other in view.deployments() if belongs_to(namespace_of(name), other.name)]
        similar = get_close_matches(unqualified(name)[:200], names, n=1)
        hint = f"did you mean {similar[0]}?" if similar else "`graft flows` lists them, and `graft deploy` adds one"
        raise UnknownFlow(f"there is no deployed flow {name[:80]}", hint=hint)
    return deployment


def find_version(deployment: Deployment, number: int) -> DeployedVersion:
    """Return a stored version, or raise UnknownFlow."""
    version = deployment.version(number)
    if version is None:
        hint = f"stored versions: {', '.join(str(stored.number) for stored in deployment.versions)}"
        raise UnknownFlow(f"the flow {deployment.name} has no version {number}", hint=hint)
    return version


def _plan(view: StateView, version: DeployedVersion) -> Plan:
    graph = view.plan(version.plan)
    if graph is None:
        raise missing_error(f"the plan of deployed version {version.number}")
    return graph.plan
