"""Replicated trigger state. Members report each event at least once, and the engine accepts it at most once.

Accepting a delivery or a file writes a *receipt* in the entry that starts its run. Receipts are timestamped rows of the
`keys` table, so they use no memory, and outlive both the run and the deployment. The run id alone would not do, since
removing a run frees it.

A finishing run writes a `Completion` for each trigger that follows its flow, and accepting the event deletes that. The
run cannot be removed in between, because the leader still has to read its params and outputs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final

from msgspec.structs import replace

from graft.engine.commands import FireTrigger, ReportTrigger, StartRun, UpdateReceipts
from graft.engine.records import Completion, Run, Trigger, TriggerFiring, id_key
from graft.engine.replay_rules import FIRING_EVICTION_RULES, PARTIAL_TRIGGER_RULES, STRICT_RULES
from graft.engine.state import State
from graft.engine.suspects import PAUSED, retain_pause
from graft.namespaces import namespace_of, unqualified
from graft.plan.apps import declared_schedules, missing_flow_slot, release_of, split_slot_kind, trigger_entry
from graft.plan.deployment import decode_trigger
from graft.plan.partial_runs import isolated_node

MAX_PAST: Final = 20  # firings remembered per trigger
MAX_TEXT_LENGTH: Final = 500
RECEIPTS: Final = b"receipt:"  # the key prefix

STARTED: Final = "started"
IGNORED: Final = "ignored"
FAILED: Final = "failed"  # leaves no receipt, so the event can be reported again after a fix
DUPLICATE: Final = "duplicate"
CHANGED: Final = "the flow was redeployed in the meantime"


def receipt_prefix(trigger: str) -> bytes:
    return RECEIPTS + blake2b(trigger.encode(), digest_size=8).digest()


def receipt_key(trigger: str, event: str) -> bytes:
    return receipt_prefix(trigger) + id_key(f"{trigger} {event}")


def keys_of(command: FireTrigger) -> tuple[bytes, bytes]:
    """Return the rows of the `keys` table that firing reads."""
    return receipt_key(command.trigger, command.event), id_key(command.run_id)


def declare(s: State, flow: str, rules: Iterable[bytes]) -> None:
    """Replace a flow's triggers with valid `rules`. One that keeps its name and source keeps its pending events."""
    by_name = {f"{flow}:{decode_trigger(rule).name}": rule for rule in rules}
    pause = retain_pause(s, flow)
    for name, trigger in sorted(s.triggers.items()):
        if trigger.flow == flow and (name not in by_name or _source(by_name[name]) != _source(trigger.rule)):
            for completion in pending(s, name):
                s.delete(completion)
            if name not in by_name:
                s.delete(trigger)
    for name, rule in by_name.items():
        if name not in s.triggers:
            s.add(Trigger(name=name, flow=flow, problem=pause))
        trigger = s.triggers[name]
        s.edit(trigger)
        if decode_trigger(rule).kind != "join":
            trigger.slots = b""
            trigger.unfilled_below = 0
        elif not trigger.slots or _source(rule) != _source(trigger.rule):
            trigger.slots = id_key(f"slots {name} {s.index}")
            trigger.unfilled_below = s.meta.next_run if s.meta.next_run > 1 else 0
        trigger.rule = rule
        trigger.problem = PAUSED if trigger.problem == PAUSED else ""


def _source(rule: bytes) -> tuple[object, ...]:
    return decode_trigger(rule).subject


def names_of(s: State, *kinds: str) -> set[str]:
    """Return the names of all triggers of these kinds."""
    return {name for name, trigger in s.triggers.items() if decode_trigger(trigger.rule).kind in kinds}


def is_undeclared(s: State, flow: str, name: str) -> bool:
    """Return whether connected workers have an app's flow, but none of them declares this trigger of it.

    Workers that lack the whole flow do not count: they cannot execute the run, so it may as well wait for one that can,
    whereas a refused webhook may never be sent again.
    """
    deployment = s.deployments.get(flow)
    release = None if deployment is None else release_of(flow, deployment.current.base)
    if release is None or s.meta.rules < STRICT_RULES:  # Older members do not report what their workers declare.
        return False
    offers = [member.slots for member in s.members.values() if member.live and not member.standby]
    if any((release, trigger_entry(unqualified(flow), name)) in declared_schedules(slots) for slots in offers):
        return False
    return any(
        count and split_slot_kind(kind) == release and missing_flow_slot(kind, unqualified(flow)) not in slots
        for slots in offers
        for kind, count in slots
    )


def pending(s: State, trigger: str) -> list[Completion]:
    """Return the completions that a trigger has yet to handle, oldest first. Some may be blocked."""
    completions = [completion for completion in s.completions.values() if completion.trigger == trigger]
    return sorted(completions, key=lambda completion: (completion.index, completion.name))


def has_work(s: State) -> bool:
    """Return whether the leader has events to handle or slots to fill."""
    has_events = not all(completion.is_blocked for completion in s.completions.values())
    return has_events or any(trigger.unfilled_below for trigger in s.triggers.values())


def pinned_runs(s: State) -> dict[int, str]:
    """Return the numbers of the runs that cannot be removed yet, each with a trigger that needs it."""
    return {run: event.trigger for event in s.completions.values() for run in event.inputs or (event.run,)}


def followers(s: State, run: Run) -> list[Trigger]:
    """Return the triggers that follow a run's flow, unless the run is a hook or only a part of that flow."""
    found = [
        trigger
        for name, trigger in sorted(s.triggers.items())
        if unqualified(run.name) in decode_trigger(trigger.rule).flows and namespace_of(name) == namespace_of(run.id)
    ]
    return [] if not found or run.caller or _is_partial(s, run) else found


def _is_partial(s: State, run: Run) -> bool:
    if s.meta.rules < PARTIAL_TRIGGER_RULES or run.schedule:
        return False
    # In a plan that 0.10.0 has stored, a whole flow may have the outputs that mark `--only`.
    deployment = s.deployments.get(run.name)
    is_deployed = deployment is not None and any(version.plan == run.plan for version in deployment.versions)
    plan = s.pinned_plan(run.plan).plan
    return not is_deployed and bool(plan.up_to or isolated_node(plan.root.outputs))


def run_finished(s: State, run: Run) -> None:
    """Queue an event for each trigger that follows only the run's flow. Joins have no `statuses`."""
    for trigger in followers(s, run):
        if run.status in decode_trigger(trigger.rule).statuses and not run.no_triggers:
            queue_event(s, trigger, run)


def queue_event(s: State, trigger: Trigger, run: Run) -> Completion | None:
    """Queue the end of a run for a trigger, unless that would close a loop."""
    chain = (*run.upstream, run.name)
    if trigger.flow in chain:
        record(s, trigger, run.id, IGNORED, "", f"trigger loop: {' -> '.join((*chain, trigger.flow))}")
        return None
    event = f"{trigger.name} {run.no} {run.generation}"
    completion = Completion(event, trigger.name, s.index, run.no, run.generation, run.status, run.reason, chain)
    s.add(completion)
    return completion


def fire(s: State, command: FireTrigger, start: Callable[[StartRun, None, bool], str | None]) -> str | None:
    """Handle an event. If `start` rejects the run, nothing is recorded, and the event can be reported again."""
    trigger = s.triggers.get(command.trigger)
    if trigger is None:
        return CHANGED
    version = s.deployments[trigger.flow].current
    if (version.number, version.plan) != (command.version, command.plan):
        return CHANGED
    receipt, run_key = keys_of(command)
    follows_flow = bool(decode_trigger(trigger.rule).flows)
    completion = s.completions.get(command.event) if follows_flow else None
    if (completion is None) if follows_flow else (s.known_ids.get(receipt) or s.known_ids.get(run_key)):
        return DUPLICATE
    if trigger.problem == PAUSED:
        return PAUSED
    if command.outcome == STARTED:
        new = StartRun(command.run_id, version.plan, command.params, version.base, key=command.key)
        new = replace(new, audit=command.audit, is_audit_traffic=command.is_audit_traffic)
        if rejection := start(new, None, command.may_repeat):
            return rejection
        run = s.runs[s.known_ids[run_key]]
        run.trigger, run.upstream = trigger.name, () if completion is None else completion.chain
    if completion is not None:
        s.delete(completion)
    elif command.outcome != FAILED and command.event:
        s.claim_id(receipt, _receipt_value(s, has_run=command.outcome == STARTED))
    record(s, trigger, command.label, command.outcome, command.run_id, command.reason)
    return None


def _receipt_value(s: State, *, has_run: bool) -> int:
    return max(1, s.meta.wall) << 1 | has_run


def read_receipt(data: bytes) -> tuple[int, bool]:
    """Return the wall time of a stored receipt, and whether it started a run. A renewed one no longer records that."""
    wall, has_run = divmod(int.from_bytes(data, "big"), 2)
    return wall, bool(has_run)


def record(s: State, trigger: Trigger, label: str, outcome: str, run_id: str, reason: str) -> None:
    s.edit(trigger)
    firing = TriggerFiring(s.meta.clock, label[:MAX_TEXT_LENGTH], outcome, run_id, reason[:MAX_TEXT_LENGTH])
    past = [*trigger.past, firing]
    if (
        len(past) > MAX_PAST and s.meta.rules >= FIRING_EVICTION_RULES
    ):  # so that a burst of one outcome does not hide the others
        counts = Counter(entry.outcome for entry in past)
        past.remove(max(past, key=lambda entry: counts[entry.outcome]))
    trigger.past = tuple(past[-MAX_PAST:])


def report(s: State, command: ReportTrigger) -> None:
    if (trigger := s.triggers.get(command.trigger)) is not None and trigger.problem != PAUSED:
        s.edit(trigger)
        trigger.problem = command.problem


def update_receipts(s: State, command: UpdateReceipts) -> None:
    for key in command.receipts:
        if command.renew:
            s.claim_id(key, _receipt_value(s, has_run=False))
        else:
            s.write("keys", key, None)
            s.known_ids[key] = 0
