"""Construction of trigger views."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from urllib.parse import quote

from graft.api.triggers import FiringView, TriggerView
from graft.engine.records import decode_record
from graft.engine.trigger_records import Completion, Trigger
from graft.engine_driver.state.view import StateView
from graft.plan.triggers import decode_trigger


def trigger_views(view: StateView, flow: str, rules: Iterable[bytes]) -> tuple[TriggerView, ...]:
    """Describe the triggers of a flow's current version."""
    keys = [Trigger(name=f"{flow}:{decode_trigger(rule).name}").key() for rule in rules]
    records = [decode_record("meta", data) for key in keys if (data := view.get("meta", key)) is not None]
    triggers = [record for record in records if isinstance(record, Trigger)]
    follows_flow = any(decode_trigger(trigger.rule).kind == "flow" for trigger in triggers)
    pending = _pending_counts(view) if follows_flow else Counter()
    return tuple(_describe(trigger, pending[trigger.name]) for trigger in triggers)


def _pending_counts(view: StateView) -> Counter[str]:
    records = (decode_record("meta", data) for _, data in view.scan("meta", b"completion:", b"completion;"))
    return Counter(record.trigger for record in records if isinstance(record, Completion))


def _describe(trigger: Trigger, pending: int) -> TriggerView:
    declared = decode_trigger(trigger.rule)
    path = f"/api/v1/flows/{quote(trigger.flow, safe='')}/triggers/{declared.name}"
    return TriggerView(
        name=declared.name,
        kind=declared.kind,
        description=declared.describe(),
        url_path=path if declared.kind == "webhook" else "",
        problem=trigger.problem,
        pending=pending,
        firings=tuple(FiringView(*firing) for firing in reversed(trigger.past)),
    )
