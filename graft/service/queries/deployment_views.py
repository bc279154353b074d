"""Conversion of stored deployments and triggers to response records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final
from urllib.parse import quote

from graft.api.deployments import (
    CANDIDATE_VERSION,
    Deploy,
    DeploymentSummary,
    DeploymentView,
    FiringView,
    MatchedValueView,
    TriggerView,
    VersionView,
)
from graft.engine.driver.state.view import StateView, missing_error
from graft.engine.records import Completion, DeployedVersion, Deployment, Trigger, decode_record
from graft.engine.registries.trigger_slots import DONE, OPEN, TRIGGERED, decode_value, index_prefix
from graft.errors import UnknownFlow
from graft.namespaces import belongs_to, namespace_of, unqualified
from graft.plan import Plan
from graft.plan.apps import split_app_base
from graft.plan.deployment import RunRetention, decode_schedule, decode_trigger
from graft.statuses import TRIGGER_WAIT
from graft.utilities.suggestions import most_similar

MAX_OPEN_VALUES: Final = 100
MAX_DONE_VALUES: Final = 20


def trigger_views(view: StateView, flow: str, rules: Iterable[bytes]) -> tuple[TriggerView, ...]:
    """Describe the triggers of a flow's current version."""
    keys = [Trigger(name=f"{flow}:{decode_trigger(rule).name}").key() for rule in rules]
    records = [decode_record("meta", data) for key in keys if (data := view.get("meta", key)) is not None]
    triggers = [record for record in records if isinstance(record, Trigger)]
    follows_flow = any(decode_trigger(trigger.rule).kind == "flow" for trigger in triggers)
    pending = _pending_counts(view) if follows_flow else Counter()
    return tuple(_describe(view, trigger, pending[trigger.name]) for trigger in triggers)


def _pending_counts(view: StateView) -> Counter[str]:
    records = (decode_record("meta", data) for _, data in view.scan("meta", b"completion:", b"completion;"))
    return Counter(record.trigger for record in records if isinstance(record, Completion))


def _describe(view: StateView, trigger: Trigger, pending: int) -> TriggerView:
    declared = decode_trigger(trigger.rule)
    path = f"/api/v1/flows/{quote(trigger.flow, safe='')}/triggers/{declared.name}"
    is_waiting = trigger.problem.startswith(TRIGGER_WAIT)
    waiting = trigger.problem.removeprefix(TRIGGER_WAIT) if is_waiting else ""
    return TriggerView(
        name=declared.name,
        kind=declared.kind,
        description=declared.describe(),
        url_path=path if declared.kind == "webhook" else "",
        problem="" if is_waiting else trigger.problem,
        waiting="the stored runs have yet to be read" if trigger.unfilled_below else waiting,
        pending=pending,
        firings=tuple(FiringView(*firing) for firing in reversed(trigger.past)),
        values=tuple(_matched_values(view, trigger.slots)) if trigger.slots else (),
    )


def _matched_values(view: StateView, slots: bytes) -> Iterator[MatchedValueView]:
    def latest(limit: int, index: bytes) -> list[bytes]:
        return list(islice(view.index(index_prefix(slots, index), reverse=True), limit))

    for row in latest(MAX_OPEN_VALUES, OPEN) + latest(MAX_DONE_VALUES, DONE):
        if (data := view.get("keys", row[8:])) is None:
            continue  # Another process has just removed it.
        value = decode_value(data)
        slot = value.slots[TRIGGERED] if value.status == "done" else value.failure
        run = None if slot is None else view.run(slot.run)
        yield MatchedValueView(value.label, value.status, tuple(value.missing), "" if run is None else run.id)


def deployment_summary(view: StateView, deployment: Deployment, dynamic_schedules: int = 0) -> DeploymentSummary:
    version = deployment.current
    app, release = split_app_base(version.base) or ("", "")
    return DeploymentSummary(
        deployment.name,
        _plan(view, version).doc,
        version.number,
        deployment.activated_at,
        deployment.note,
        len(version.schedules) + dynamic_schedules,
        len(version.triggers),
        app,
        release,
    )


def deployment_view(view: StateView, name: str, number: int = 0) -> DeploymentView:
    """Return a deployment with version `number`, or the current one for 0. Raises UnknownFlow."""
    if number == CANDIDATE_VERSION and (candidate := view.candidate_version(name)) is not None:
        deployment = Deployment(name, versions=(candidate,))
        number = 0
    else:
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
        VersionView(stored.number, stored.replaced, stored.deployed_at, stored.note, stored.plan, stored.base)
        for stored in reversed(deployment.versions)
    )
    triggers = trigger_views(view, name, deployment.current.triggers)
    return DeploymentView(deployment_summary(view, deployment), versions, version.number, content, triggers)


def find_deployment(view: StateView, name: str) -> Deployment:
    """Return a deployment, or raise UnknownFlow."""
    deployment = view.deployment(name)
    if deployment is None:
        names = [unqualified(other.name) for other in view.deployments() if belongs_to(namespace_of(name), other.name)]
        similar = most_similar(unqualified(name)[:200], names)
        hint = f"did you mean {similar}?" if similar else "`graft flows` lists them, and `graft deploy` adds one"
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
