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

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from graft.engine.journal import Entry, Journal
from graft.engine.records import Step
from graft.plan.actions import PeerAction, PythonAction
from graft.plan.calls import EVENTS, RAISED_BY_FLOW, Call, EntryKind, Parking


class Rewind(NamedTuple):
    """The plan of a retry, which `graft.engine.operations.reopen` applies."""

    # The new entries of the journal.
    entries: list[Entry]
    # The last position before the cut.
    seen: int
    # The ordinals of the sub-flows that continue.
    reopened: set[int]


def rewind(
    journal: Journal,
    steps: Mapping[int, Step],
    failed_at: int,
    rerun: Collection[int],
    can_reopen: Callable[[Step], bool],
    clock: int,
) -> Rewind:
    """Plan the retry of a flow whose calls have the given `steps`. Those in `rerun` lose their outcome."""
    cut, seen = _find_cut(journal, failed_at, rerun)
    prefix = journal.entries[:cut]
    later = journal.entries[cut:]

    # Events can arrive while an activation runs, so its response to an event before the cut may be recorded after it.
    for entry in later:
        if entry.kind == "call" and journal.calls[entry.ordinal].call.cause <= seen:
            prefix.append(entry)
    for entry in later:
        if entry.kind == "cancel" and entry.number <= seen:
            prefix.append(entry)

    # A patch after the cut is decided again, unless steps are kept that may belong to the branch which it has chosen.
    patches = [entry for entry in later if entry.kind == "patch"]
    is_from_start = not seen
    if patches and (is_from_start or not later_results(journal, steps, ending_position(journal, failed_at), rerun)):
        patches = [entry for entry in patches if entry.number <= seen]
    prefix.extend(patches)

    finished = _ordinals(prefix, "finish")
    cancelled = _ordinals(prefix, "cancel")
    cancelled_later = _ordinals(later, "cancel") - cancelled

    # Each call that was in progress at the cut ends as it did before, is reopened, or is removed.
    ended: list[int] = []
    reopened: set[int] = set()
    removed: set[int] = set()
    for entry in prefix:
        ordinal = entry.ordinal
        if entry.kind != "call" or ordinal in finished:
            continue
        step = steps.get(ordinal)
        call = journal.calls[ordinal].call
        has_result = step is not None and step.status == "succeeded"
        if step is not None and step.answer and ordinal in cancelled_later:
            # The wait gave up its answer when it was cancelled.
            has_result = False

        if ordinal in cancelled:
            # The function waits for the end of a cancelled call, unless that is a timer of the event loop.
            if not call.is_deadline:
                ended.append(ordinal)
        elif has_result and call.template and ordinal not in rerun:
            # A timer has no template. It starts again, like the deadlines of a DAG.
            ended.append(ordinal)
        elif step is not None and can_reopen(step):
            reopened.add(ordinal)
        else:
            removed.add(ordinal)

    entries = [entry for entry in prefix if entry.kind != "call" or entry.ordinal not in removed]
    entries.extend(_finish_events(ended, later, clock))
    return Rewind(entries, seen, reopened)


def rewind_parked(
    journal: Journal,
    steps: Mapping[int, Step],
    parking: Parking,
    rerun: Collection[int],
    can_reopen: Callable[[Step], bool],
    clock: int,
) -> Rewind:
    """Plan the rewind of a flow that an exception has parked. See `rewind`.

    If the flow's own code has raised the exception, the event at the cut stands, and only the reaction to it is
    removed. The sleeps in progress count as reopened, since an entity's schedule must not shift with each outage.
    """
    cut, seen = _find_cut(journal, parking.position, rerun)
    event = journal.entries[cut]
    if event.kind == "start":
        return Rewind([event], seen, set())
    event_stands = not parking.reruns_call and event.ordinal not in rerun

    def continues(step: Step) -> bool:
        call = journal.calls[step.ordinal].call
        is_sleep = not (call.template or call.is_timeout or step.ordinal in rerun)
        return is_sleep or (event_stands and step.ordinal == event.ordinal) or can_reopen(step)

    plan = rewind(journal, steps, parking.position, rerun, continues, clock)
    if not event_stands:
        return plan
    reactions = [entry for entry in plan.entries if entry.kind != "finish" or entry.ordinal != event.ordinal]
    indexes = [index for index, entry in enumerate(reactions) if entry.kind in EVENTS]
    reactions.insert(indexes[seen] if seen < len(indexes) else len(reactions), event)
    return Rewind(reactions, seen, plan.reopened - {event.ordinal})


def _find_cut(journal: Journal, failed_at: int, rerun: Collection[int]) -> tuple[int, int]:
    """Return the index of the first event that has to turn out differently, and the position before it."""
    seen = 0
    for index, entry in enumerate(journal.entries):
        if entry.kind not in EVENTS:
            continue
        is_failure = seen + 1 == failed_at
        is_rerun = entry.kind == "finish" and entry.ordinal in rerun
        if is_failure or is_rerun or entry.kind == "stop":
            return index, seen
        seen += 1
    return len(journal.entries), seen


def _finish_events(ordinals: Iterable[int], later: list[Entry], clock: int) -> list[Entry]:
    """Return new `finish` events for calls, in the order that they have in `later`. Calls that have none come last."""
    indexes: dict[int, int] = {}
    salts: dict[int, int] = {}
    for index, entry in enumerate(later):
        if entry.kind == "finish":
            indexes[entry.ordinal] = index
            salts[entry.ordinal] = entry.salt
    in_order = sorted(ordinals, key=lambda ordinal: indexes.get(ordinal, len(later)))
    return [Entry("finish", ordinal, clock, salts.get(ordinal, 0)) for ordinal in in_order]


def ending_position(journal: Journal, failed_at: int) -> int:
    """Return the position of the first event that failed or cancelled a flow, or 0 if no event did."""
    return min(filter(None, (journal.stopped_at, failed_at)), default=0)


def is_cleanup(call: Call, ending: int) -> bool:
    """Return whether a failed or cancelled flow made a call while unwinding. For `ending`, see `ending_position`."""
    if call.cause < ending:
        return False
    if call.unwinds is None:
        # A call from before cluster version 13 does not record this, so it counts because it came late enough.
        return True
    if not ending:
        return call.unwinds >= RAISED_BY_FLOW
    return call.unwinds >= ending


def later_results(journal: Journal, steps: Mapping[int, Step], ending: int, rerun: Collection[int]) -> set[int]:
    """Return the calls whose steps are kept although a rewind removes them. The arguments are those of `rewind`."""
    kept: set[int] = set()
    if not rerun:
        # An earlier retry has kept these. Their place among the current calls is unknown, so they may follow any call
        # that runs again.
        kept = {ordinal for ordinal, named in journal.calls.items() if named.is_kept}
    if not ending:
        return kept

    positions = range(ending, _first_rerun_position(journal, rerun))
    cancelled = _ordinals(journal.entries, "cancel")
    for ordinal in journal.order():
        call = journal.calls[ordinal].call
        step = steps.get(ordinal)
        has_result = step is not None and step.status == "succeeded" and ordinal not in cancelled
        is_later = call.cause in positions and not is_cleanup(call, ending)
        if has_result and is_later and _depends_on_arguments(journal, ordinal):
            kept.add(ordinal)
    return kept.difference(rerun)


def _first_rerun_position(journal: Journal, rerun: Collection[int]) -> int:
    """Return the first position at which a call in `rerun` finished, or else the one after the last event."""
    for position, event in _events(journal):
        if event.kind == "finish" and event.ordinal in rerun:
            return position
    return journal.events + 1


def _depends_on_arguments(journal: Journal, ordinal: int) -> bool:
    """Return whether a call is identified by its arguments. A timer is not, nor is a closure without a `key`."""
    if not journal.calls[ordinal].call.template:
        return False
    action = journal.template(ordinal).plan.root.nodes[0].action
    if isinstance(action, PeerAction):
        # Until the flow closes a signal again, it can receive more. Other calls read the latest state of their peer.
        return False
    if isinstance(action, PythonAction) and action.role == "inline":
        # The key is the only argument of a closure, and this expression is an empty table.
        return action.with_ != ("dict",)
    return True


def _ordinals(entries: Iterable[Entry], kind: EntryKind) -> set[int]:
    """Return the ordinals of the calls that have an entry of one kind."""
    return {entry.ordinal for entry in entries if entry.kind == kind}


def _events(journal: Journal) -> Iterator[tuple[int, Entry]]:
    """Yield the events of a journal with their positions."""
    position = 0
    for entry in journal.entries:
        if entry.kind in EVENTS:
            position += 1
            yield position, entry
