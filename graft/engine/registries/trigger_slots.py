"""The state of a join: a trigger that waits for a run of each of several flows with the same `match` params.

For each value of those params, a join has a *slot* per upstream flow. A slot is empty while any of its runs is
unfinished, and then holds the last to finish. A success that leaves a success in every slot queues a `Completion`,
which is withdrawn if a slot empties, and blocked while an earlier run for the value is unfinished.

There may be a value for each stored run, so values are rows of the `keys` table instead of records in memory. Another
row lists the values that count a run, and how. That makes `update` idempotent, so the stored runs can be counted in
batches while new ones start and finish. It also lets a value go with its last run, even if its trigger has gone first.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

import msgspec

from graft.engine import deadlines
from graft.engine.backlog.rows import PREFIX_BYTES
from graft.engine.commands import FillSlots, FireTrigger, StartRun
from graft.engine.deadlines import Deadline
from graft.engine.records import Run, Trigger, id_key, run_key
from graft.engine.registries import triggers
from graft.engine.state import State
from graft.namespaces import unqualified
from graft.plan.deployment import decode_trigger
from graft.plan.spilled import decode_stored, with_json_forms
from graft.statuses import BAD, FINAL

TRIGGERED: Final = ""
"""The name of the slot that counts the runs which the trigger itself has started."""

# The indexes of a trigger's values, each ordered by `MatchedValue.arrived_at`. A value is in exactly one.
DONE: Final = b"done"
OPEN: Final = b"open"

BLOCKED: Final = "the event has to wait"
MAX_LABEL_LENGTH: Final = 200
_COUNTED: Final = b"counted in slots"  # the prefix of the rows by run, of length `PREFIX_BYTES`


class Slot(msgspec.Struct, array_like=True):
    """The runs of one flow that have a value. The last three fields describe the last one to finish."""

    unfinished: int = 0
    run: int = 0  # 0 once that run has been removed
    status: str = ""
    ended_at: int = 0


class MatchedValue(msgspec.Struct, array_like=True):
    """A value of a join's `match` params. Invariant: it is stored exactly while it counts a run."""

    key: bytes  # `Trigger.slots`, followed by a digest of the value
    trigger: str
    label: str
    slots: dict[str, Slot]  # by flow, and `TRIGGERED`
    run_count: int = 0
    # The upstream run that has finished last, if it has succeeded and the trigger has yet to fire for that.
    cause: int = 0
    completion: str = ""  # the name of the waiting firing
    arrived_at: int = 0  # when its first upstream run finished (Unix ms)
    late_at: int = 0  # while it `is_outstanding`, its deadline if it has one (`graft.engine.deadlines`)
    index_key: bytes = b""

    @property
    def inputs(self) -> dict[str, Slot]:
        """The slots of the upstream flows."""
        return {flow: slot for flow, slot in self.slots.items() if flow != TRIGGERED}

    @property
    def missing(self) -> list[str]:
        """The flows whose slots hold no success."""
        return [flow for flow, slot in self.inputs.items() if slot.unfinished or slot.status != "succeeded"]

    @property
    def is_outstanding(self) -> bool:
        """True if an input is missing, or if its firing is waiting or has failed."""
        return bool(self.missing or self.completion) or self.slots[TRIGGERED] == Slot(status=triggers.FAILED)

    @property
    def failure(self) -> Slot | None:
        """The first slot that holds an unsuccessful run. That of the trigger counts only if nothing is missing."""
        slots = self.inputs.values() if self.missing or self.completion else self.slots.values()
        return next((slot for slot in slots if slot.status in BAD and not slot.unfinished), None)

    @property
    def status(self) -> str:
        """See `graft.api.deployments.MatchedValueView`."""
        if self.failure is not None:
            return "failed"
        if self.missing:
            return "waiting"
        if self.slots[TRIGGERED].unfinished:
            return "running"
        return "pending" if self.completion else "done"


class _Count(msgspec.Struct, array_like=True):
    """How a value counts a run."""

    slot: str
    is_unfinished: bool


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_counts: Final = msgspec.msgpack.Decoder(dict[bytes, _Count]).decode
decode_value: Final = msgspec.msgpack.Decoder(MatchedValue).decode


# Events


def update(s: State, run: Run, *, is_stored: bool = False) -> None:
    """Count a run that has started, finished, reopened or changed its params. `is_stored` means that it is no news."""
    if not any(trigger.slots for trigger in s.triggers.values()):
        return
    joins = [trigger for trigger in triggers.followers(s, run) if trigger.slots]
    counts = _load_counts(s, run.no)
    if not (joins or counts):
        return
    for trigger in joins:
        value = _value_of(s, trigger, run)
        for key in [key for key in counts if key.startswith(trigger.slots) and (value is None or key != value.key)]:
            _uncount(s, run, key, counts.pop(key))
        if value is not None and value.key not in counts:
            _count(s, run, value, counts, unqualified(run.name), is_stored=is_stored)
        elif value is None and run.status in FINAL and not is_stored:
            reason = "a param in `match` is missing, secret or not a scalar"
            triggers.record(s, trigger, unqualified(run.id), triggers.IGNORED, "", reason)
    for key, count in list(counts.items()):
        _count(s, run, load(s, key), counts, count.slot, is_stored=is_stored)
    _save_counts(s, run.no, counts)


def run_removed(s: State, run: Run) -> None:
    if counts := _load_counts(s, run.no):
        for key, count in counts.items():
            _uncount(s, run, key, count)
        _save_counts(s, run.no, {})


def check_reopen(s: State, run: Run) -> str | None:
    """Return a rejection reason if a join has started a run, and another one for the same value is unfinished."""
    for key, count in _load_counts(s, run.no).items() if run.trigger else ():
        value = load(s, key)
        if count.slot == TRIGGERED and value.slots[TRIGGERED].unfinished and trigger_of(s, value) is not None:
            return f"another run for {value.label} is active"
    return None


def fill(s: State, command: FillSlots) -> None:
    """Count a batch of the runs that precede a join."""
    trigger = s.triggers.get(command.trigger)
    if trigger is None or trigger.slots != command.slots:
        return
    for no in command.runs:
        if (run := s.read_run(no)) is not None:
            update(s, run, is_stored=True)
    s.edit(trigger)
    trigger.unfilled_below = min(trigger.unfilled_below, command.below)


def fire(s: State, command: FireTrigger, start: Callable[[StartRun, None, bool], str | None]) -> str | None:
    """Handle an event of any trigger. That of a join is consumed in the same section that starts its run."""
    completion = s.completions.get(command.event)
    if completion is None or not completion.value or completion.trigger != command.trigger:
        return triggers.fire(s, command, start)
    if completion.is_blocked or s.triggers[completion.trigger].unfilled_below:
        return BLOCKED
    if rejection := triggers.fire(s, command, start):
        return rejection
    value = load(s, completion.value)
    value.cause = 0
    if command.outcome != triggers.STARTED:
        value.slots[TRIGGERED] = Slot(status=command.outcome)
        save(s, value)
        return None
    run = s.runs[s.known_ids[id_key(command.run_id)]]
    counts = _load_counts(s, run.no)
    _count(s, run, value, counts, TRIGGERED)
    _save_counts(s, run.no, counts)
    return None


# Slots


def _value_of(s: State, trigger: Trigger, run: Run) -> MatchedValue | None:
    """Return the value that a run's params have for a join, which may be new, or None if they have none."""
    declared = decode_trigger(trigger.rule)
    params = with_json_forms(decode_stored(s.shelf.params(run.no)))
    public = {param.name for param in s.pinned_plan(run.plan).plan.root.params if not param.secret} & params.keys()
    if any(name not in public or isinstance(params[name], list | dict | msgspec.Raw) for name in declared.match):
        return None
    parts = [f"{name}={_format_scalar(params[name])}" for name in declared.match]
    key = trigger.slots + blake2b(_encode(parts), digest_size=16).digest()
    if (data := s.shelf.row(key)) is not None:
        return decode_value(data)
    slots = {flow: Slot() for flow in (*declared.flows, TRIGGERED)}
    return MatchedValue(key, trigger.name, ", ".join(parts)[:MAX_LABEL_LENGTH], slots)


def _format_scalar(value: object) -> str:
    """Format a param so that 7, 7.0 and "7" match, since two flows may declare it with different types."""
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _count(
    s: State, run: Run, value: MatchedValue, counts: dict[bytes, _Count], name: str, *, is_stored: bool = False
) -> None:
    """Make a slot and the run's `counts` reflect whether the run has finished."""
    old = counts.get(value.key)
    new = counts[value.key] = _Count(name, run.status not in FINAL)
    if new == old:
        return
    slot = value.slots[name]
    value.run_count += old is None
    slot.unfinished += new.is_unfinished - (old is not None and old.is_unfinished)
    # Stored runs are counted in another order than that in which they have finished.
    if not new.is_unfinished and (not is_stored or run.ended_wall > slot.ended_at):
        slot.run = run.no
        slot.status = run.status
        slot.ended_at = run.ended_wall
        if name != TRIGGERED:
            _record_end(s, value, run, is_stored=is_stored)
    elif slot.run == run.no:
        value.slots[name] = Slot(slot.unfinished)
    save(s, value)


def _record_end(s: State, value: MatchedValue, run: Run, *, is_stored: bool) -> None:
    is_first = not value.arrived_at
    value.arrived_at = value.arrived_at or run.ended_wall
    if is_stored:
        return
    value.cause = run.no if run.status == "succeeded" and not run.no_triggers else 0
    # Retention has left the status of a removed run, so that a value which is done does not appear to wait again.
    for slot in value.inputs.values():
        if not slot.run:
            slot.status = ""
    if value.late_at or run.is_backfill or not (is_first or (value.cause and not value.missing)):
        return
    trigger = trigger_of(s, value)
    if trigger is not None and (delay := deadlines.delay_of(s, s.deployments[trigger.flow].current.plan)):
        value.late_at = s.meta.wall + delay
        deadlines.add(s, value.late_at, Deadline(value.label, value=value.key))


def _uncount(s: State, run: Run, key: bytes, count: _Count) -> None:
    """Take a run out of a value, because it is removed, or because an upgrade has changed its params."""
    value = load(s, key)
    value.run_count -= 1
    slot = value.slots[count.slot]
    slot.unfinished -= count.is_unfinished
    if slot.run == run.no:
        slot.run = 0
        slot.status = slot.status if run.status in FINAL else ""
    save(s, value)


def trigger_of(s: State, value: MatchedValue) -> Trigger | None:
    """Return the trigger of a value, unless it has been removed, or has changed its flows or its `match`."""
    trigger = s.triggers.get(value.trigger)
    return trigger if trigger is not None and trigger.slots == value.key[:PREFIX_BYTES] else None


def _update_firing(s: State, value: MatchedValue) -> None:
    """Queue, block or withdraw the firing of a value."""
    trigger = trigger_of(s, value)
    if trigger is None:
        return
    runs = tuple(slot.run for slot in value.inputs.values())
    is_due = value.cause in runs and all(runs) and not value.missing
    completion = s.completions.get(value.completion)
    if completion is not None and not (is_due and completion.run == value.cause):
        s.delete(completion)
        completion = None
    if is_due and completion is None:
        cause = s.read_run(value.cause)
        assert cause is not None, "the last run to finish holds its slot"
        completion = triggers.queue_event(s, trigger, cause)
        if completion is None:
            value.cause = 0
    value.completion = "" if completion is None else completion.name
    if completion is not None:
        s.edit(completion)
        completion.value = value.key
        completion.inputs = runs
        completion.is_blocked = value.slots[TRIGGERED].unfinished > 0


# Rows


def index_prefix(slots: bytes, index: bytes) -> bytes:
    """Return the prefix of an index of a trigger's values. A row of it is a time of 8 bytes, and a value's key."""
    return blake2b(slots + index, digest_size=PREFIX_BYTES).digest()


def load(s: State, key: bytes) -> MatchedValue:
    data = s.shelf.row(key)
    assert data is not None, "a value is stored while it counts a run"
    return decode_value(data)


def save(s: State, value: MatchedValue) -> None:
    """Store or delete a value that has changed, and update its firing and the indexes."""
    _update_firing(s, value)
    if value.index_key:
        s.write("keys", value.index_key, None)
    if value.late_at and not (value.run_count and value.is_outstanding):
        deadlines.remove(s, value.late_at, Deadline(value.label, value=value.key))
        value.late_at = 0
    if not value.run_count:
        s.write("keys", value.key, None)
        return
    prefix = index_prefix(value.key[:PREFIX_BYTES], DONE if value.status == "done" else OPEN)
    value.index_key = prefix + run_key(value.arrived_at or s.meta.clock) + value.key
    s.write("keys", value.index_key, b"")
    s.write("keys", value.key, _encode(value))


def _load_counts(s: State, run: int) -> dict[bytes, _Count]:
    data = s.shelf.row(_COUNTED + run_key(run))
    return {} if data is None else _decode_counts(data)


def _save_counts(s: State, run: int, counts: dict[bytes, _Count]) -> None:
    s.write("keys", _COUNTED + run_key(run), _encode(counts) if counts else None)
