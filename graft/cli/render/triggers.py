"""Text and JSON output for triggers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from attrs import asdict

from graft import formatting
from graft.api.deployments import DeploymentView
from graft.api.timestamps import iso
from graft.api.triggers import TriggerView
from graft.engine_driver.state.reasons import display_reason

MAX_LISTED_FIRINGS: Final = 5


def trigger_record(trigger: TriggerView) -> dict[str, Any]:
    return asdict(trigger) | {"firings": [asdict(firing) | {"at": iso(firing.at)} for firing in trigger.firings]}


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
    if trigger.pending:
        yield f"  pending events: {trigger.pending}"
    for firing in trigger.firings[:MAX_LISTED_FIRINGS]:
        yield f"  {formatting.timestamp(firing.at)}  {firing.event}  {firing.outcome}: {firing.run_id or firing.reason}"
