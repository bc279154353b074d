"""Manual retry of an async flow, which rewinds its journal.

The journal is *cut* before the first event that has to turn out differently: the one that led to the failure, the
cancellation of the flow, or the end of a call that was undone or that the user named. What the function did after that
event may depend on it, so those calls are removed.

A call that was still in progress at the cut depends on nothing after it. If it went on to succeed, it keeps its result,
and if it is a sub-flow, it is reopened. Any other is removed too, and the function makes it again, with the arguments
and options of its current code.

A removed call that succeeded after the failure may have nothing to do with it, like the other mails of a loop that
collects its errors. So its step is *kept*, and the function gets the result if it makes the call again with equal
arguments. Two kinds of call are not kept, because their arguments do not show what they depend on:

* *Cleanup*, which was made while the failure was unwinding. It may also have reversed a kept step, so the service
  refuses such a retry unless the user insists (`graft.service.queries.inspection.retries`).
* A call that follows one which was undone or named. Software must be installed again on a machine that is recreated.

A failure that the function handled before the cut stays in the journal, unlike in a DAG, because the function has
acted on it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from graft.engine.journal import Entry, Journal
from graft.engine.records import Step
from graft.plan.actions import PythonAction
from graft.plan.calls import EVENTS, RAISED_BY_FLOW, Call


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
    salts = {entry.ordinal: entry.salt for entry in later if entry.kind == "finish"}
    entries += (Entry("finish", ordinal, clock, salts.get(ordinal, 0)) for ordinal in kept)
    return Rewind(entries, seen, reopened)


def ending_position(journal: Journal, failed_at: int) -> int:
    """Return the position of the event that failed or cancelled a flow, or 0 if no event did."""
    stops = (position for position, event in _events(journal) if event.kind == "stop")
    return min(filter(None, (failed_at, next(stops, 0))), default=0)


def is_cleanup(call: Call, ending: int) -> bool:
    """Return whether a failed or cancelled flow made a call while unwinding. For `ending`, see `ending_position`.

    A call from before cluster version 13 does not say, so it counts if it came late enough.
    """
    if call.unwinds is None:
        return call.cause >= ending
    return call.cause >= ending and call.unwinds >= (ending or RAISED_BY_FLOW)


def later_results(journal: Journal, steps: Mapping[int, Step], ending: int, rerun: Collection[int]) -> set[int]:
    """Return the calls whose steps are kept although a rewind removes them. The arguments are those of `rewind`."""
    # An earlier retry has kept these. Their place among the current calls is unknown, so they may follow any.
    kept = {ordinal for ordinal, named in journal.calls.items() if named.is_kept and not rerun}
    if not ending:
        return kept
    ends = (position for position, event in _events(journal) if event.kind == "finish" and event.ordinal in rerun)
    positions = range(ending, next(ends, journal.events + 1))
    cancelled = {entry.ordinal for entry in journal.entries if entry.kind == "cancel"}
    for ordinal in journal.order():
        call = journal.calls[ordinal].call
        step = steps.get(ordinal)
        has_result = step is not None and step.status == "succeeded" and ordinal not in cancelled
        is_later = call.cause in positions and not is_cleanup(call, ending)
        if has_result and is_later and _depends_on_arguments(journal, ordinal):
            kept.add(ordinal)
    return kept.difference(rerun)


def _depends_on_arguments(journal: Journal, ordinal: int) -> bool:
    """Return whether a call is identified by its arguments. A timer is not, nor is a closure without a `key`."""
    if not journal.calls[ordinal].call.template:
        return False
    action = journal.template(ordinal).plan.root.nodes[0].action
    return not (isinstance(action, PythonAction) and action.role == "inline" and action.with_ == ("dict",))


def _events(journal: Journal) -> Iterator[tuple[int, Entry]]:
    """Yield the events of a journal with their positions."""
    return enumerate((entry for entry in journal.entries if entry.kind in EVENTS), 1)
