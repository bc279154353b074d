"""The check that a declared undo has undone its step, by the changes of their real code.

An undo need not restore the earlier state: it may set a status, or add a record, as a refund does. And a step may leave
an audit row. So it is a finding only if the undo has reversed nothing and written nothing. If it has reversed one part
of the state and left another alone, that is a tip.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from graft.plan.sim_settings import mock_table
from graft.sim.flow.invariants import Finding
from graft.sim.flow.review.records import Change, Item, StateHistory, Tip
from graft.sim.flow.steps import EffectLedger, SideEffect

MAX_SHOWN: Final = 80  # characters of an item
_NO_RESULT: Final = "the undo of an interrupted step gets no result, so find the effect by `ctx.undoes_key`"
FILES: Final = "files"
"""The part of the state that holds the names of empty files. Any other file is represented by its contents."""


def describe_item(item: Item, change: Change) -> str:
    """Describe what is left of a change."""
    if item.part == FILES:
        return f"{item.text} {'still exists' if item in change.added else 'is still missing'}"
    text = item.text if len(item.text) <= MAX_SHOWN else f"{item.text[:MAX_SHOWN]}…"
    return f"{item.part} still {'has' if item in change.added else 'lacks'} {text}"


def check_undos(
    ledger: EffectLedger, history: StateHistory, locations: Mapping[str, str], statuses: Mapping[str, str]
) -> Iterator[Finding | Tip]:
    """Judge each undo whose real code has succeeded. `locations` and `statuses` are by path."""
    undos = {effect.path: effect for effect in ledger.all if effect.undoes and effect.path in history.changes}
    # The undo of one step may also do the work of another.
    undone_parts = set[str]().union(*(history.changes[path].parts for path in undos))
    for path, undo in undos.items():
        own = history.changes[path]
        # What an undo does to a fake may not show in a snapshot, so it could seem to have done nothing.
        if own.uses_fake:
            continue
        subject = _subject(undo)
        # The changes of the step and of those inside it. A shared one may belong to a concurrent step instead.
        changes = [
            change
            for other, change in history.changes.items()
            if (other == subject or other.startswith((f"{subject}/", f"{subject}["))) and other not in undos
            if change.has_returned and not change.is_shared
        ]
        remaining = [(item, change) for change in changes for item in change.remaining(history.final)]
        name = undo.name.removesuffix(".undo")
        location = locations.get(subject, "")
        if any(own.reverses(change) for change in changes):
            for item, change in [entry for entry in remaining if entry[0].part not in undone_parts][:1]:
                message = f"the undo of `{name}` reverses only a part of its effect: {describe_item(item, change)}"
                yield Tip("partial_undo", name, message, _fix(name), location)
        elif remaining and not own.added and _is_intact(changes, history):
            item, change = remaining[0]
            text = f"the undo of `{name}` succeeded, but its effect remains: {describe_item(item, change)}"
            fix = _fix(name)
            if statuses.get(subject, "succeeded") != "succeeded":
                fix = f"{_NO_RESULT}; {fix}"
            yield Finding("not_undone", name, text, fix, location=location)


def _is_intact(changes: list[Change], history: StateHistory) -> bool:
    """Return whether no other step has reversed any of these changes, which would leave the undo nothing to do."""
    others = [change for change in history.changes.values() if not any(change is own for own in changes)]
    for change in changes:
        is_gone = any(history.final[item] <= change.before[item] for item in change.added)
        if is_gone and any(other.removed & change.added for other in others):
            return False
    return True


def _subject(undo: SideEffect) -> str:
    """Return the path of the step that an undo belongs to."""
    return undo.path.replace(".undo/", "/").removesuffix(".undo")


def _fix(name: str) -> str:
    allow = f"{mock_table(name)} may_stay = true"
    return f"make the undo reverse that; if it is meant to stay, like an audit record, set {allow}"


def skipped_undos(ledger: EffectLedger, history: StateHistory, locations: Mapping[str, str]) -> Iterator[Tip]:
    """Yield the steps that have raised after their effect, in a run that failed. The engine does not undo those."""
    for path, change in history.changes.items():
        name = ledger.names[path]
        if not change.has_raised or change.is_shared or ledger.nodes[name].undo is None:
            continue
        if any(effect.undoes and _subject(effect) == path for effect in ledger.all):
            continue
        for item in change.remaining(history.final)[:1]:
            message = f"`{name}` raised after its effect, so its undo did not run: {describe_item(item, change)}"
            fix = "make it idempotent and give it a `retry`, or let it reverse its own work before it raises"
            yield Tip("skipped_undo", name, message, fix, locations.get(path, ""))
