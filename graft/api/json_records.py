"""The stable JSON objects that `--json` prints, one per line.

They mirror the records of `graft.api`, so a new field appears here automatically. Timestamps are ISO 8601 strings in
UTC, durations are integer milliseconds, and inapplicable fields are null. `type` distinguishes the objects in a stream.
`stale` is true if a single member responded without checking that it was up to date.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

import attrs

from graft.api import exit_codes
from graft.api.timestamps import iso
from graft.plan import ErrorRecord
from graft.plan.tags import displayed

if TYPE_CHECKING:
    from pathlib import Path

    from graft.api.access import TokenView
    from graft.api.deployments import ScheduleView
    from graft.api.logs import LogLine
    from graft.api.membership import ClusterStatus, MemberView
    from graft.api.resources import CachedView, ResourceView
    from graft.api.runs import ArtifactView, EventView, InboxItem, RunSummary, RunView, StepProgress, StepView

JSON_NAMES: Final = {"run_id": "run", "time": "at", "map_total": "items", "map_done": "items_ended", "id": "member"}
TIMESTAMPS: Final = frozenset(
    {"at", "started_at", "ended_at", "due_at", "next_at", "scheduled_for", "since", "until", "made_at"}
)
"""The fields in Unix milliseconds. `tests/api/test_timestamps.py` fails for a new number until it is classified."""
HEXADECIMAL: Final = frozenset({"incarnation", "state_hash"})  # too large for many JSON parsers
NULL_IF_EMPTY: Final = frozenset(
    {"paused", "schedule", "member", "item", "cluster", "leader", "address", "zone", "region", "match", "started_by"}
    | {"placement", "error_line", "app", "release", "alias", "starter", "awaited_run", "other_run", "contested_signal"}
    | {"failure_warning", "error_type", "tenant"}
)
OMITTED: Final = frozenset(
    {"idle", "is_left", "plan", "plan_hash", "flow_base", "steps", "counts"}  # run fields; steps are separate objects
    | {"hinted_outputs", "is_log_empty", "templates", "exception", "start_nonce", "problems_digest"}
    | {"rule", "withheld"}  # of a schedule, and of an artifact
    | {"children", "has_out", "left_out"}  # step fields
    | {"template", "is_cleanup"}  # call fields
    | {"unknown"}  # member field, reported as a null `live`
)
HIDDEN: Final = "***"


def _fields(record: Any, **more: Any) -> dict[str, Any]:
    """Convert a record to a dict, and add or override the fields in `more`."""
    values = {}
    for field in attrs.fields(type(record)):
        name = field.name
        if name not in OMITTED:
            values[JSON_NAMES.get(name, name)] = _json_value(name, getattr(record, name))
    return values | more


def _json_value(name: str, value: Any) -> Any:
    if name in TIMESTAMPS:
        return iso(value)
    if name in HEXADECIMAL:
        return f"{value:016x}"
    if name in ("outputs", "state"):
        value = displayed(value)
    if isinstance(value, ErrorRecord):
        return error_record(value)
    return value or None if name in NULL_IF_EMPTY else value


def resource_record(resource: ResourceView, *, stale: bool = False) -> dict[str, Any]:
    return {"type": "resource"} | _fields(resource, stale=stale, rate=resource.rate or None)


def schedule_record(schedule: ScheduleView, *, stale: bool = False) -> dict[str, Any]:
    past = [_fields(occurrence, run=occurrence.run_id or None) for occurrence in schedule.past]
    return {"type": "schedule"} | _fields(schedule, stale=stale, past=past)


def inbox_record(item: InboxItem, *, stale: bool = False) -> dict[str, Any]:
    return {"type": "waiting"} | _fields(item, stale=stale)


def token_record(token: TokenView) -> dict[str, Any]:
    times = {"created_at": iso(token.created_at), "expires_at": iso(token.expires_at)}
    return {"type": "token"} | attrs.asdict(token) | times


def cached_record(result: CachedView, *, stale: bool = False) -> dict[str, Any]:
    return {"type": "cached"} | _fields(result, stale=stale)


def artifact_record(
    run_id: str, artifact: ArtifactView, file: Path | None = None, *, stale: bool = False
) -> dict[str, Any]:
    """Convert an artifact. `file` is the path that it was saved to."""
    return {"type": "artifact", "run": run_id} | _fields(
        artifact, stale=stale, file=None if file is None else str(file)
    )


def event_record(event: EventView, number: int, *, stale: bool = False) -> dict[str, Any]:
    """Convert an event. `number` is its position in the run, which `graft events --after` accepts."""
    return {"type": "event"} | _fields(event, stale=stale, seq=number)


def result_record(view: RunView, code: int) -> dict[str, Any]:
    """Return the last object that `graft run --json` prints."""
    return run_record(view) | {"type": "result", "exit_code": code}


def run_record(view: RunView, *, stale: bool = False) -> dict[str, Any]:
    hooks = [summary_record(hook, stale=stale) for hook in view.hooks]
    record = {"type": "run"} | summary_record(view, stale=stale) | {"params": masked_params(view), "hooks": hooks}
    if view.plan.up_to:
        record["up_to"] = list(view.plan.up_to)
    return record


def params_and_outputs(view: RunView) -> dict[str, Any]:
    return {"params": masked_params(view), "outputs": displayed(view.outputs)}


def summary_record(summary: RunSummary, *, stale: bool = False) -> dict[str, Any]:
    """Convert a summary. `status` is the display status, such as `interrupted` or `waiting`."""
    took = None if summary.ended_at is None else summary.took_ms(summary.ended_at)
    return _fields(summary, stale=stale, status=summary.condition, took_ms=took)


def step_records(
    view: RunView, heartbeats: Iterable[StepProgress] = (), *, stale: bool = False
) -> Iterator[dict[str, Any]]:
    """Convert every step of a run, parents before their children."""
    by_path = {heartbeat.path: heartbeat for heartbeat in heartbeats}
    for step in walk_steps(view.steps):
        yield step_record(view, step, by_path.get(step.path), stale=stale)


def step_record(
    view: RunView, step: StepView, heartbeat: StepProgress | None = None, *, stale: bool = False
) -> dict[str, Any]:
    progress = None if heartbeat is None else {"text": heartbeat.text, "at": iso(heartbeat.at)}
    values = _fields(step, stale=stale, took_ms=view.step_ms(step), progress=progress)
    values["call"] = step.call and _fields(step.call)
    return {"type": "step", "run": view.run_id} | values


def log_record(run_id: str, line: LogLine, *, stale: bool = False) -> dict[str, Any]:
    return {"run": run_id} | _fields(line, stale=stale)


def status_record(status: ClusterStatus) -> dict[str, Any]:
    return _fields(status, metrics=dict(sorted(status.metrics.items())))


def member_record(member: MemberView, *, stale: bool) -> dict[str, Any]:
    contact_seconds = None if member.heard_seconds is None else round(member.heard_seconds, 3)
    return _fields(member, live=None if member.unknown else member.live, heard_seconds=contact_seconds, stale=stale)


def masked_params(view: RunView) -> dict[str, Any]:
    """Return the params of a run with secrets masked."""
    secret = {param.name for param in view.plan.root.params if param.secret}
    return {name: HIDDEN if name in secret else value for name, value in view.params.items()}


def error_record(error: ErrorRecord) -> dict[str, Any]:
    """Convert an error and its causes."""
    return error.as_table()


def walk_steps(steps: tuple[StepView, ...]) -> Iterator[StepView]:
    """Yield the steps and their descendants depth first, without recursion."""
    stack = [iter(steps)]
    while stack:
        step = next(stack[-1], None)
        if step is None:
            stack.pop()
            continue
        yield step
        stack.append(iter(step.children))


def exit_code(view: RunView) -> int:
    """Return the exit code for a command that leaves the run in this state."""
    if view.status in exit_codes.BY_STATUS:
        return exit_codes.BY_STATUS[view.status]
    if any(step.needs_resolution for step in walk_steps(view.steps)):
        return exit_codes.UNCERTAIN
    return exit_codes.WAITING
