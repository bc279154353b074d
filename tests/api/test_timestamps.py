"""No timestamp of an API record reaches `--json` as raw milliseconds.

A timestamp is a plain `int`, and its name need not reveal it. So every numeric field must be listed here as one or the
other, and each record with a timestamp is converted with a recognizable value in it.
"""

from __future__ import annotations

import json
import typing
from types import UnionType
from typing import Any

import attrs
import pytest

from graft.api import json_records
from graft.api.access import TokenView
from graft.api.deployments import AppView, DeploymentSummary, DeploymentView, ScheduleView, TriggerView, WorkerView
from graft.api.resources import CachedView, NamedQueueView, QueueView
from graft.api.runs import EventView, InboxItem, RunSummary, RunView, StepProgress, StepView
from graft.api.timestamps import iso
from graft.api.wire import RECORDS
from graft.cli.render.apps import app_records
from graft.cli.render.deployments import deployment_record, flow_record, trigger_record
from graft.cli.render.queues import named_queue_record, queue_records
from graft.plan import Node, Plan
from graft.plan.actions import PythonAction
from tests.support.plans import plan_of

NOW_MS = 1_800_000_000_123

TIMESTAMPS = json_records.TIMESTAMPS | set(
    """activated_at created_at current_since deployed_at expires_at oldest_queued_at paused_at received_at registered_at
    vacant_since""".split()  # noqa: SIM905
)
OTHER_NUMBERS = set(
    """abandoned_threads active_runs after applied attempt baseline_runs before below cancelled cluster_version commit
    cost counts cursor earlier end every_ms failed failures final_file_bytes first first_index generation
    heard_seconds hourly_cost incarnation index jitter_ms key_count lag_entries lag_seconds last last_index
    later left_out length limit live_runs map_done map_total match max_active_runs max_files max_steps
    max_stored_bytes metrics missed missed_before missing_files mode next number offset offsets omitted other_names
    parked parked_runs pending period_ms pid queued rejected remaining_ms repeats replaced resources restarts rounds
    running running_steps schedule_count scopes seq size sizes slots start start_nonce started state_hash
    steps_without_worker store_quota_bytes store_used_bytes stored_bytes succeeded taken template term tolerated
    took_ms total trigger_count unfinished unserved update_number upgrades used usual value version waiting
    broken_by failed_runs finished_runs percent waiting_runs workers""".split()  # noqa: SIM905
)
OTHER_NUMBERS.add("idle")  # It holds pairs of timestamps, but is in `json_records.OMITTED`.
POSITIONS = {"ItemQuery.at", "OutlineQuery.at"}
"""Fields that only share the name of a timestamp."""

CONVERTERS = {
    AppView: lambda app: app_records([app], []),
    CachedView: json_records.cached_record,
    DeploymentSummary: flow_record,
    DeploymentView: deployment_record,
    EventView: lambda event: json_records.event_record(event, 1),
    InboxItem: json_records.inbox_record,
    NamedQueueView: named_queue_record,
    QueueView: lambda queue: queue_records([queue]),
    RunSummary: json_records.summary_record,
    RunView: json_records.run_record,
    ScheduleView: json_records.schedule_record,
    StepProgress: lambda progress: json_records.step_record(example(RunView), example(StepView), progress),
    StepView: lambda step: json_records.step_record(example(RunView), step),
    TokenView: json_records.token_record,
    TriggerView: trigger_record,
    WorkerView: lambda worker: app_records([], [worker]),
}
"""The function that makes the JSON of each record with timestamps. It also covers the records inside that one."""

UNCONVERTED = {
    # `--json` does not print these records.
    *("CallRow.due_at", "CallRow.started_at", "RequestView.received_at"),
    *("StepFootprint.ended_at", "StepFootprint.started_at"),
    "KeyStatus.created_at",  # `graft keys status --json` prints milliseconds, and its readers may rely on that.
}


def field_types(record: Any) -> dict[str, Any]:
    hints = typing.get_type_hints(record)
    return {field.name: hints[field.name] for field in attrs.fields(record)}


def is_numeric(hint: Any) -> bool:
    return hint in (int, float) or any(map(is_numeric, typing.get_args(hint)))


def numeric_fields() -> dict[str, str]:
    """Return the name of every numeric field of an API record, by `Record.field`."""
    records = [record for record in RECORDS if record.__module__.startswith("graft.api.") and attrs.has(record)]
    return {
        f"{record.__name__}.{name}": name
        for record in records
        for name, hint in field_types(record).items()
        if is_numeric(hint)
    }


def example(hint: Any, name: str = "", parents: tuple[Any, ...] = (), filled: set[str] | None = None) -> Any:
    """Return a value with `NOW_MS` in every timestamp, at any depth. `filled` receives their `Record.field`."""
    origin = typing.get_origin(hint) or hint
    args = typing.get_args(hint)
    if hint in (int, float):
        if name in TIMESTAMPS and filled is not None:
            filled.add(f"{parents[-1].__name__}.{name}")
        return NOW_MS if name in TIMESTAMPS else 1
    if hint is Plan:
        return plan_of(Node("a", PythonAction("m:f")))
    if attrs.has(origin):
        fields = field_types(origin).items()
        return origin(**{key: example(part, key, (*parents, origin), filled) for key, part in fields})
    if origin in (typing.Union, UnionType):
        return None if args[0] in parents else example(args[0], name, parents, filled)
    if origin is typing.Literal:
        return args[0]
    if origin is tuple and args[-1] is ...:
        is_wanted = (args[0] in RECORDS or args[0] in (int, float)) and args[0] not in parents
        return (example(args[0], name, parents, filled),) if is_wanted else ()
    if origin is tuple:
        return tuple(example(arg, name, parents, filled) for arg in args)
    return {str: "", bytes: b"", bool: False}.get(origin, {})


def test_every_number_is_known_to_be_a_timestamp_or_not():
    unknown = [field for field, name in numeric_fields().items() if name not in TIMESTAMPS | OTHER_NUMBERS]
    assert not unknown, (
        "add a timestamp to `TIMESTAMPS` (of `json_records`, if that converts it), else to `OTHER_NUMBERS`"
    )


def test_every_timestamp_has_a_converter():
    converted = set[str]()
    for record in CONVERTERS:
        example(record, filled=converted)
    timestamps = {field for field, name in numeric_fields().items() if name in TIMESTAMPS} - POSITIONS
    assert timestamps - converted == UNCONVERTED, "add the function that makes the record's JSON to `CONVERTERS`"


@pytest.mark.parametrize("record", CONVERTERS, ids=lambda record: record.__name__)
def test_timestamps_are_printed_as_iso_8601(record):
    text = json.dumps(CONVERTERS[record](example(record)), default=repr)
    assert iso(NOW_MS) in text
    assert str(NOW_MS) not in text, "convert the field with `iso`, or add it to `json_records.TIMESTAMPS`"
