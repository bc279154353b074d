"""The leader's reads of stored runs for a flow trigger: its events, and the runs that fill a join's slots."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from graft.engine.commands import FillSlots
from graft.engine.driver.state.reason_formatting import plain_reason
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.engine.records import Completion, Run, Trigger
from graft.engine.registries import trigger_slots
from graft.engine.registries.triggers import IGNORED
from graft.engine.state import State
from graft.engine.suspects import is_suspect
from graft.namespaces import namespace_of, qualify, unqualified
from graft.plan.deployment import decode_trigger
from graft.plan.spilled import with_json_forms
from graft.plan.tags import escape_input
from graft.service.triggers.firing import Event, Firing

FILL_BATCH_SIZE: Final = 200  # stored runs of any flow


def completion_event(values: Values, s: State, completion: Completion) -> Event:
    if completion.value:
        return _join_event(values, s, completion)
    run = values.run(completion.run)
    if completion.status == "succeeded" and run.generation != completion.generation:
        reason = "the run was reopened before the trigger could read its outputs"
        return Event(completion.name, unqualified(run.id), {}, Firing(IGNORED, reason=reason))
    data = _describe_run(values, run, completion.status, completion.reason)
    return Event(completion.name, unqualified(run.id), data, may_repeat=is_suspect(s, run))


def _join_event(values: Values, s: State, completion: Completion) -> Event:
    runs = [values.run(no) for no in completion.inputs]
    described = {unqualified(run.name): _describe_run(values, run, run.status, run.reason) for run in runs}
    # The first flow supplies the matched params, so that their types do not depend on which run has finished last.
    params = described[unqualified(runs[0].name)]["params"]
    match = decode_trigger(s.triggers[completion.trigger].rule).match
    data = {"params": {name: params[name] for name in match}, "runs": described}
    label = trigger_slots.load(s, completion.value).label
    return Event(completion.name, label, data, may_repeat=any(is_suspect(s, run) for run in runs))


def _describe_run(values: Values, run: Run, status: str, reason: str) -> dict[str, Any]:
    public = {param.name for param in values.plan(run.no).plan.root.params if not param.secret}
    params = with_json_forms(values.params(run.no, 0))
    return {
        "run_id": run.id,
        "status": status,
        "reason": plain_reason(reason),
        "params": escape_input({name: value for name, value in params.items() if name in public}),
        "outputs": values.outputs(run.no) if status == "succeeded" else {},
    }


def next_fill(view: StateView, trigger: Trigger) -> FillSlots:
    """Return the command, not yet timestamped, for the next batch of the runs that precede a join."""
    flows = {qualify(namespace_of(trigger.flow), flow) for flow in decode_trigger(trigger.rule).flows}
    heads = list(islice(view.heads(below=trigger.unfilled_below), FILL_BATCH_SIZE))
    below = heads[-1].no if len(heads) == FILL_BATCH_SIZE else 0
    return FillSlots(trigger.name, trigger.slots, tuple(head.no for head in heads if head.name in flows), below)
