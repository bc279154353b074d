"""The keys of `[[triggers]]`, and the type of the `trigger` variable."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from graft.plan.deployment import WEBHOOK_SCHEMES, TriggerKind
from graft_dsl.grammar.shapes import (
    Anything,
    Condition,
    Duration,
    Fields,
    KeySpec,
    ListOf,
    Name,
    OneOf,
    TableOf,
    TemplateText,
    Text,
)

RUN_ENDS: Final = ("succeeded", "failed", "timed_out", "cancelled")

TRIGGER = Fields(
    {
        "name": KeySpec(Text("a name"), "the trigger's name (default: `webhook`, `file` or `flow`)"),
        "webhook": KeySpec(OneOf(WEBHOOK_SCHEMES), "start on an HTTP request that authenticates with this scheme"),
        "secret": KeySpec(Text("the name of a secret", plain=True), "the entry of `[secrets]` with the token or key"),
        "header": KeySpec(
            Text("a header name", plain=True),
            "the header with the `token` (default: `Authorization`) or `hmac` (default: `X-Hub-Signature-256`)",
        ),
        "delivery_id": KeySpec(TemplateText(), "what identifies a delivery (default: the sender's event id)"),
        "file": KeySpec(Text("a glob pattern", plain=True), "start when a matching file is complete"),
        "settle": KeySpec(Duration(), "how long the file must stay unchanged (default: 10s, or 0s with `marker`)"),
        "marker": KeySpec(Text("a suffix", plain=True), 'wait for a marker file with this extra suffix, e.g. ".done"'),
        "flow": KeySpec(
            ListOf(Text("the name of a flow", plain=True), min_length=1, or_single=True),
            "start when a run of this flow finishes, or when one of each has succeeded",
        ),
        "match": KeySpec(ListOf(Name("param")), "the params in which the runs of the flows must agree"),
        "status": KeySpec(ListOf(OneOf(RUN_ENDS), min_length=1), 'the outcomes that count (default: ["succeeded"])'),
        "when": KeySpec(Condition(), "ignore events for which this is false; can use `trigger`"),
        "params": KeySpec(TableOf(Anything()), "params for each run; can use `trigger`"),
    },
    elsewhere=dict.fromkeys(("cron", "every"), "to start at fixed times, use [[schedules]]"),
    example='{ file = "incoming/*.csv" }',
)

KIND_KEYS: Final[dict[TriggerKind, tuple[str, ...]]] = {
    "webhook": ("secret", "header", "delivery_id"),
    "file": ("settle", "marker"),
    "flow": ("status", "match"),
}
"""The keys that only one kind of trigger accepts."""

_EVENT_FIELDS: Final[dict[TriggerKind, dict[str, str]]] = {
    "webhook": {"body": "any", "headers": "record", "query": "record"},
    "file": {"path": "string", "name": "string", "size": "int", "modified_at": "datetime"},
    "flow": {"run_id": "string", "status": "string", "reason": "string", "params": "record", "outputs": "record"},
    "join": {"params": "record", "runs": "record"},
}
_ALL_FIELDS: Final = {name: type_ for fields in _EVENT_FIELDS.values() for name, type_ in fields.items()}
ANY_EVENT_TYPE: Any = ("record", tuple(_ALL_FIELDS.items()))


def kinds_in(table: Mapping[str, Any]) -> list[TriggerKind]:
    """Return the kinds that a trigger's table names. A valid one names exactly one."""
    return [kind for kind in KIND_KEYS if kind in table]


def event_type(table: Mapping[str, Any]) -> Any:
    """Return the type of `trigger` in the expressions of a trigger's table."""
    kinds = kinds_in(table)
    if len(kinds) != 1:
        return "any"
    event = ("record", tuple(_EVENT_FIELDS[kinds[0]].items()))
    if kinds != ["flow"] or not is_join(table):
        return event
    params = ("record", tuple((name, "any") for name in names_in(table, "match")))
    runs = ("record", tuple((flow, event) for flow in names_in(table, "flow")))
    return ("record", (("params", params), ("runs", runs)))


def is_join(table: Mapping[str, Any]) -> bool:
    return "match" in table or isinstance(table.get("flow"), list)


def names_in(table: Mapping[str, Any], key: str) -> list[str]:
    """Return the distinct strings under a key that takes one or several, sorted."""
    value = table.get(key)
    return sorted({name for name in (value if isinstance(value, list) else [value]) if isinstance(name, str)})
