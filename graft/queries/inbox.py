"""The steps that await user action."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec

from graft.api.runs import InboxItem
from graft.engine.records import NONE, Step
from graft.engine.state import BLOCKED, State
from graft.engine_driver.state.paths import Paths
from graft.engine_driver.state.reasons import plain_reason
from graft.engine_driver.state.values import Values
from graft.engine_driver.state.view import StateView
from graft.plan.actions import WaitAction
from graft.plan.types import render_type

WebhookUrl = Callable[[str, str], str]  # (run id, step path) -> webhook URL


def inbox_items(
    view: StateView, values: Values, paths: Paths, steps: Iterable[Step], address_of: WebhookUrl | None
) -> Iterator[InboxItem]:
    """Yield the inbox items among `steps`, which must include all waiting and uncertain steps.

    Signal waits are listed if webhooks are enabled, so that a user can pass the URL on to the sender.
    """
    offset = view.meta().clock_offset
    for step in steps:
        if step.status not in BLOCKED:
            continue
        run, key = values.run(step.run), (step.run, step.scope, step.ordinal)
        if step.awaits_answer:
            wait = paths.node(values.scope(run.no, step.scope), step.ordinal).action
            if isinstance(wait, WaitAction) and not wait.signal:
                yield InboxItem(
                    run.id,
                    run.name,
                    paths.path(*key),
                    "approval",
                    msgspec.json.decode(view.question(*key) or b'""', type=str),
                    step.started_wall,
                    step.wake + offset if step.wake else None,
                    {field.name: render_type(field.type) for field in wait.fields},
                    wait.by,
                )
            elif isinstance(wait, WaitAction) and address_of is not None:
                path, until = paths.path(*key), step.wake + offset if step.wake else None
                reason, address = f"waits for the signal {wait.signal}", address_of(run.id, path)
                yield InboxItem(run.id, run.name, path, "signal", reason, step.started_wall, until, address=address)
        elif step.status == "uncertain" and step.child != NONE and values.scope(run.no, step.child).status != "ended":
            continue  # its check is still running
        elif step.status == "uncertain" or State.is_parked(step):
            kind = "doubt" if step.status == "uncertain" else "parked"
            reason = plain_reason(step.reason)
            yield InboxItem(run.id, run.name, paths.path(*key), kind, reason, step.started_wall)
