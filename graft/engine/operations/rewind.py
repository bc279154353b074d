"""Manual retry of an async flow, which rewinds its journal.

The journal is *cut* before the first event that has to turn out differently: the one that led to the failure, the
cancellation of the flow, or the end of a call that was undone or that the user named. What the function did after that
event may depend on it, so those calls are removed.

A call that was still in progress at the cut depends on nothing after it. If it went on to succeed, it keeps its result,
and if it is a sub-flow, it is reopened. Any other is removed too, and the function makes it again, with the arguments
and options of its current code.

A failure that the function handled before the cut stays in the journal, unlike in a DAG, because the function has
acted on it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from graft.engine.journal import Entry, Journal
from graft.engine.records import Step
from graft.plan.calls import EVENTS


class Rewind(NamedTuple):
    """The new entries of a journal. `seen` is the last position before the cut."""

    entries: list[Entry]
    seen: int
    reopened: set[int]  # the sub-flows that continue


def rewind(
    journal: Journal,
    steps: Mapping[int, Step],
    failed_at: int,
    rerun: Collection[int],
    can_reopen: Callable[[Step], bool],
    clock: int,
) -> Rewind:
    """Plan the retry of a flow whose calls have the given `steps`. Those in `rerun` lose their outcome."""
    prefix, seen = list[Entry](), 0
    for entry in journal.entries:
        if entry.kind in EVENTS:
            if seen + 1 == failed_at or entry.kind == "stop" or (entry.kind == "finish" and entry.ordinal in rerun):
                break
            seen += 1
        prefix.append(entry)
    later = journal.entries[len(prefix) :]
    prefix += (entry for entry in later if entry.kind == "call" and journal.calls[entry.ordinal].call.cause <= seen)
    prefix += (entry for entry in later if entry.kind == "cancel" and entry.number <= seen)
    finished, cancelled = ({entry.ordinal for entry in prefix if entry.kind == kind} for kind in ("finish", "cancel"))
    withdrawn = {entry.ordinal for entry in later if entry.kind == "cancel"} - cancelled
    order = {entry.ordinal: index for index, entry in enumerate(later) if entry.kind == "finish"}

    kept, reopened, removed = list[int](), set[int](), set[int]()
    for ordinal in (entry.ordinal for entry in prefix if entry.kind == "call" and entry.ordinal not in finished):
        step, call = steps.get(ordinal), journal.calls[ordinal].call
        has_result = step is not None and step.status == "succeeded" and not (step.answer and ordinal in withdrawn)
        if ordinal in cancelled:
            kept += [] if call.is_deadline else [ordinal]
        elif has_result and call.template and ordinal not in rerun:  # timers start again, like a DAG's deadlines
            kept.append(ordinal)
        elif step is not None and can_reopen(step):
            reopened.add(ordinal)
        else:
            removed.add(ordinal)
    entries = [entry for entry in prefix if entry.kind != "call" or entry.ordinal not in removed]
    kept.sort(key=lambda ordinal: order.get(ordinal, len(later)))
    return Rewind([*entries, *(Entry("finish", ordinal, clock) for ordinal in kept)], seen, reopened)
