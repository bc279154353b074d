"""Text and JSON output for deployed flows and their triggers."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.deployments import DeploymentSummary, DeploymentView, FiringView, TriggerView
from graft.api.params import ParamView, flow_param_views
from graft.api.timestamps import iso
from graft.cli.render.plans import change_lines
from graft.cli.render.styles import Span
from graft.engine.driver.state.reason_formatting import display_reason
from graft.plan import Param
from graft.plan.apps import split_app_base
from graft.use_cases.explanations.deployment_changes import VersionChange
from graft.use_cases.explanations.plan_diff import PlanChange

MAX_LISTED_FIRINGS: Final = 5

MAX_LISTED_FILES: Final = 20
HEAD: Final = ("NAME", "VERSION", "SCHEDULES", "TRIGGERS", "SINCE", "NOTE")
HEAD_WITH_APP: Final = (HEAD[0], "APP", *HEAD[1:])


def trigger_record(trigger: TriggerView) -> dict[str, Any]:
    return asdict(trigger) | {"firings": _dated(trigger.firings), "deliveries": _dated(trigger.deliveries)}


def _dated(firings: Sequence[FiringView]) -> list[dict[str, Any]]:
    return [asdict(firing) | {"at": iso(firing.at)} for firing in firings]


def trigger_lines(deployment: DeploymentView) -> list[str]:
    """Describe the triggers of the shown version. Only the current version has a status."""
    if deployment.number != deployment.summary.version:
        return [f"{trigger.name}: {trigger.describe()}" for trigger in deployment.content.triggers]
    return [line.replace("\n", "\\n") for trigger in deployment.triggers for line in _status_lines(trigger)]


def describe_trigger(trigger: TriggerView) -> str:
    return f"{trigger.name}: {trigger.description}" + (f"  POST {trigger.url_path}" if trigger.url_path else "")


def _status_lines(trigger: TriggerView) -> Iterator[str]:
    yield describe_trigger(trigger)
    if trigger.problem:
        yield f"  problem: {display_reason(trigger.problem)}"
    if trigger.waiting:
        yield f"  waiting: {trigger.waiting}"
    if trigger.pending:
        yield f"  pending events: {trigger.pending}"
    for value in trigger.values:
        status = f"waiting for {', '.join(value.waiting_for)}" if value.status == "waiting" else value.status
        yield "  " + "  ".join(filter(None, (value.value, status, value.run_id)))
    if trigger.member:
        yield f"  rejected by member {trigger.member} since it started: {trigger.rejected}"
    events = sorted((*trigger.deliveries, *trigger.firings), key=lambda event: -event.at)
    always = [*trigger.firings[:1], *[event for event in trigger.deliveries if event.outcome == "rejected"][:1]]
    for event in (event for rank, event in enumerate(events) if rank < MAX_LISTED_FIRINGS or event in always):
        outcome = event.outcome + (f" {event.repeats + 1} times" if event.repeats else "")
        result = ": ".join(filter(None, (outcome, event.run_id, event.reason)))
        yield "  " + "  ".join(filter(None, (formatting.timestamp(event.at), event.event, result)))


def flow_row(flow: DeploymentSummary, *, with_app: bool) -> list[Span]:
    app = [(flow.app or "-", "")] if with_app else []
    counts = [(str(count or "-"), "") for count in (flow.version, flow.schedule_count, flow.trigger_count)]
    return [(flow.name, ""), *app, *counts, (formatting.timestamp(flow.activated_at), ""), (flow.note, "dim")]


def flow_record(flow: DeploymentSummary) -> dict[str, Any]:
    return {"type": "flow", **asdict(flow), "activated_at": iso(flow.activated_at)}


def deployment_record(deployment: DeploymentView) -> dict[str, Any]:
    return flow_record(deployment.summary) | {
        "shown_version": deployment.number,
        "base": deployment.content.base,
        "params": list(map(asdict, flow_param_views(deployment.content.plan))),
        "triggers": list(map(trigger_record, deployment.triggers)),
        "versions": [asdict(version) | {"deployed_at": iso(version.deployed_at)} for version in deployment.versions],
    }


def deployment_lines(deployment: DeploymentView, schedules: Sequence[str]) -> Iterator[list[Span]]:
    """Yield the output of `graft flows show`, given a description of each schedule."""
    flow, plan = deployment.summary, deployment.content.plan
    state = f"current since {formatting.timestamp(flow.activated_at)} {flow.note}"
    state = state if deployment.number == flow.version else f"the current version is {flow.version}"
    yield [(flow.name, "bold"), (f"  version {deployment.number}", ""), (f"  {state}", "dim")]
    if (release := split_app_base(deployment.content.base)) is not None:
        yield [(f"  app {release.app}, release {release.release}", "dim")]
    yield from ([(f"  {line}", "")] for line in plan.doc.splitlines())
    sections = {
        "Params": list(map(_describe_param, plan.root.params, flow_param_views(plan), strict=True)),
        "Schedules": schedules,
        "Triggers": trigger_lines(deployment),
        "Versions": [
            f"{'*' if version.number == flow.version else ' '} {version.number:<3} "
            f"{formatting.timestamp(version.deployed_at)}  {version.note}"
            for version in deployment.versions
        ],
    }
    for title, lines in sections.items():
        if lines:
            yield from ([], [(title, "bold")], *([(f"  {line}", "")] for line in lines))


def _describe_param(declared: Param, param: ParamView) -> str:
    shown = param.default_text or json.dumps(param.default, ensure_ascii=False)
    default = "" if param.required or param.secret else f" = {shown}"
    if declared.is_optional:
        # Only the task's function knows the default.
        default = " (optional)"
    return f"{param.name}: {param.type}{' (secret)' * param.secret}{default}  {param.doc}".rstrip()


def version_change_lines(changes: Sequence[VersionChange]) -> Iterator[Sequence[Span]]:
    """Yield the changes in the format of `graft diff`."""
    files = [change for change in changes if change.subject == "file"]
    for change in (*(change for change in changes if change.subject != "file"), *files[:MAX_LISTED_FILES]):
        facts = {field.key: (field.old, field.new) for field in change.fields}
        yield from change_lines(PlanChange(f"{change.subject} {change.name}".rstrip(), change.change, facts=facts))
    if len(files) > MAX_LISTED_FILES:
        yield [(f"  and {len(files) - MAX_LISTED_FILES} more files", "dim")]
