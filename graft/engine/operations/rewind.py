"""The rewind of an async flow's journal, for a retry, a redo, and a run that an exception has parked.

The journal is *cut* before the first event that has to turn out differently: the one that led to the failure, the
cancellation of the flow, or the one that ended or cancelled a *void* call. A call is void if the user has named it, or
if the function holds its result and that has been undone. The first row that fits decides the fate of each call:

======================  ==============================================  ==============================================
at the cut, it was      and it                                          fate
======================  ==============================================  ==============================================
finished or cancelled                                                   It stays, even if it failed: the function has
                                                                        acted on that.
in progress             succeeded later, and that still holds           It stays, and finishes again.
in progress             is a sub-flow, or a sleep of a parked flow      It is *reopened*.
in progress             is a deadline around an equal one that stays    It is *renewed*: its time starts again.
in progress                                                             It is *removed*.
not yet made            is cleanup, or follows a void call              It is removed.
not yet made            is a wait with a message                        It is removed, so that messages stay in order.
not yet made            succeeded after the failure                     It is *kept*.
not yet made                                                            It is removed.
======================  ==============================================  ==============================================

A call that *stays* remains in the journal. A *kept* one leaves it, and only its step and result are saved for reuse.

The function makes a removed call again, with the arguments and options of its current code. An equal call takes the
name and the idempotency key of the removed one, also in a sub-flow that starts again.

A kept call may have nothing to do with the failure, like the other mails of a loop that collects its errors. The
function gets its result if it makes the call again with equal arguments. Arguments do not show every dependency:
software must be installed again on a machine that is recreated. Nor do they show what *cleanup* has reversed, which is
a call that was made while the failure was unwinding. The service therefore refuses a retry past cleanup unless the user
insists (`graft.service.queries.inspection.retries`).

The message of a removed wait has one of two fates (`graft.engine.operations.redelivery`):

======================================================================  ==============================================
if                                                                      the message
======================================================================  ==============================================
the run is parked                                                       returns to the mailbox.
the user has named this wait, or one that ended before it               is dropped and named, and its id is free again.
an unintended exception has ended the run, and its code changes         returns, if need be after the user's consent.
a flow has ended the run itself, by returning or raising                is dropped too: it would do the same again.
a step's failure, a timeout or a cancellation has ended the run         returns to the mailbox.
======================================================================  ==============================================

Three kinds of number occur here:

- An *ordinal* identifies a call and its step.
- An *index* counts all entries of the journal, from 0.
- A *position* counts only its events (`graft.plan.calls.EVENTS`), from 1. In a `cancel` or `patch` entry, `number` is
  the position of the event that the function was reacting to.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Set
from typing import NamedTuple

from graft.engine.journal import Entry, Journal
from graft.engine.records import Step
from graft.engine.replay_rules import REWIND_RULES
from graft.plan.actions import PeerAction, PythonAction, WaitAction
from graft.plan.calls import EVENTS, RAISED_BY_FLOW, Call, EntryKind, Parking
from graft.statuses import BAD


class Cause(NamedTuple):
    """The reasons for a rewind."""

    # The position of the event that led to the failure, or 0.
    failed_at: int
    # The ordinals of the steps that the user has named, or that contain one.
    named: Set[int] = frozenset()
    # The ordinals of the calls that were undone, in whole or in part.
    undone: Set[int] = frozenset()
    # Set if an exception has parked the flow.
    parking: Parking | None = None
    # True if the user has named the function, or a step before it.
    is_from_start: bool = False
    # Set in a redo (`graft.engine.operations.redo`): see `first_response`. That event stands, and nothing is kept.
    redone_at: int | None = None


class Rewind(NamedTuple):
    """The plan of a rewind, which `graft.engine.operations.reopen.apply_rewind` carries out."""

    # The new entries of the journal.
    entries: list[Entry]
    # The last position before the cut.
    seen: int
    # The position from which the flow was failing or being cancelled, or 0.
    ending: int
    # The ordinals of the calls with each fate. The sets are disjoint, and all other calls stay in the journal.
    reopened: set[int]
    renewed: set[int]
    kept: set[int]
    removed: set[int]


class _Cut(NamedTuple):
    """A journal, divided at the first event that has to turn out differently."""

    # The entries before the cut, and the later ones that stand nevertheless.
    prefix: list[Entry]
    # All entries from the cut on.
    later: list[Entry]
    # The last position before the cut.
    seen: int


def rewind(
    journal: Journal,
    steps: Mapping[int, Step],
    cause: Cause,
    can_reopen: Callable[[Step], bool],
    clock: int,
    rules: int,
) -> Rewind:
    """Plan the rewind of a flow whose calls have the given `steps`, by the first table above."""
    void = cause.named | {ordinal for ordinal in steps.keys() & cause.undone if is_result_held(steps[ordinal])}
    if rules < REWIND_RULES:
        return _rewind_by_old_rules(journal, steps, cause, can_reopen, clock, void)

    failed_at = _start_of_failure(journal, steps, cause)
    ending = ending_position(journal, failed_at)
    later_results = _later_results(journal, steps, ending, void) if cause.redone_at is None else set[int]()
    # A void call may have succeeded although it was cancelled, as a `once` step or a sub-flow can. The cut must precede
    # the event that led to that cancellation, or the replay would cancel the call again before it could run.
    positions = {entry.number for entry in journal.entries if entry.kind == "cancel" and entry.ordinal in void}
    positions.add(1 if cause.is_from_start else failed_at)
    if cause.redone_at == failed_at:
        cause = cause._replace(redone_at=0)
    positions.add(cause.redone_at or 0)
    cut = _cut_journal(journal, cause, positions, void, has_later_results=bool(later_results))

    # The calls that were in progress at the cut.
    ended, reopened = _sort_open_calls(journal, steps, cause, can_reopen, cut, void, spoiled=void | cause.undone)
    remaining = _remaining_calls(cut, ended, reopened)
    renewed = _shadowed_deadlines(journal, cut.prefix, remaining) & steps.keys()
    remaining |= renewed

    # The calls that were not yet made.
    kept = set[int]() if cause.is_from_start else later_results - cause.undone
    kept = {ordinal for ordinal in kept if not _has_message(journal, steps.get(ordinal))}

    entries = _new_entries(cut, remaining, ended, clock)
    return Rewind(entries, cut.seen, ending, reopened, renewed, kept, steps.keys() - remaining - kept)


def _rewind_by_old_rules(
    journal: Journal,
    steps: Mapping[int, Step],
    cause: Cause,
    can_reopen: Callable[[Step], bool],
    clock: int,
    void: Set[int],
) -> Rewind:
    """Plan a rewind as before `REWIND_RULES`, so that old logs replay to the same state.

    The cancellation of a call never moves the cut, an undone call finishes again unless it is void, no deadline is
    renewed, and a wait with a message is kept unless the run is parked.
    """
    ending = ending_position(journal, cause.failed_at)
    later_results = _later_results(journal, steps, ending, void)
    positions = {1 if cause.is_from_start else cause.failed_at}
    cut = _cut_journal(journal, cause, positions, void, has_later_results=bool(later_results))

    ended, reopened = _sort_open_calls(journal, steps, cause, can_reopen, cut, void, spoiled=void)
    remaining = _remaining_calls(cut, ended, reopened)

    kept = set[int]() if cause.is_from_start else later_results - cause.undone
    if cause.parking is not None:
        kept -= {ordinal for ordinal in journal.order() if _has_message(journal, steps.get(ordinal))}

    entries = _new_entries(cut, remaining, ended, clock)
    return Rewind(entries, cut.seen, ending, reopened, set(), kept, steps.keys() - remaining - kept)


def _cut_journal(
    journal: Journal, cause: Cause, positions: Set[int], void: Set[int], *, has_later_results: bool
) -> _Cut:
    """Cut a journal before the first event that is at one of `positions`, cancels the flow or ends a void call."""
    index, seen = _find_cut(journal, positions, void)
    later = journal.entries[index:]
    keeps_patches = bool(seen) and has_later_results
    prefix = journal.entries[:index] + _late_reactions(journal, later, seen, keeps_patches=keeps_patches)

    # If the fault lies in the flow's own reaction to the event, the event stands, and only that reaction is removed.
    if seen + 1 == cause.redone_at:
        if not seen or (later[0].kind == "finish" and later[0].ordinal not in void):
            prefix.append(later[0])
    elif cause.parking is not None:
        is_own_exception = seen + 1 == cause.failed_at and not cause.parking.reruns_call
        if not seen or (is_own_exception and later[0].ordinal not in void):
            prefix.append(later[0])
    return _Cut(prefix, later, seen)


def _sort_open_calls(
    journal: Journal,
    steps: Mapping[int, Step],
    cause: Cause,
    can_reopen: Callable[[Step], bool],
    cut: _Cut,
    void: Set[int],
    spoiled: Set[int],
) -> tuple[list[int], set[int]]:
    """Return the calls in progress at the cut that finish again, and those that are reopened.

    `spoiled` are the calls whose success no longer holds.
    """
    finished = _ordinals(cut.prefix, "finish")
    cancelled = _ordinals(cut.prefix, "cancel")
    in_progress = [entry.ordinal for entry in cut.prefix if entry.kind == "call" and entry.ordinal not in finished]
    # A wait gives up its answer when it is cancelled.
    given_up = {ordinal for ordinal in _ordinals(cut.later, "cancel") if ordinal in steps and steps[ordinal].answer}
    spoiled = spoiled | given_up

    ended: list[int] = []
    reopened: set[int] = set()
    for ordinal in in_progress:
        step = steps.get(ordinal)
        call = journal.calls[ordinal].call
        # A timer has no template, and starts again. But an entity's schedule must not shift with each outage.
        is_schedule = cause.parking is not None and not (call.template or call.is_timeout or ordinal in void)
        if ordinal in cancelled:
            # The function waits for the end of a cancelled call, unless that is a timer of the event loop.
            if not call.is_deadline:
                ended.append(ordinal)
        elif step is not None and step.status == "succeeded" and call.template and ordinal not in spoiled:
            ended.append(ordinal)
        elif step is not None and (is_schedule or can_reopen(step)):
            reopened.add(ordinal)
    return ended, reopened


def _remaining_calls(cut: _Cut, ended: list[int], reopened: set[int]) -> set[int]:
    """Return the calls before the cut that stay in the journal."""
    staying = {*_ordinals(cut.prefix, "finish"), *_ordinals(cut.prefix, "cancel"), *ended, *reopened}
    return _ordinals(cut.prefix, "call") & staying


def _new_entries(cut: _Cut, remaining: Set[int], ended: list[int], clock: int) -> list[Entry]:
    entries = [entry for entry in cut.prefix if entry.kind != "call" or entry.ordinal in remaining]
    return entries + _finish_events(ended, cut.later, clock)


def first_response(journal: Journal, release: str) -> int:
    """Return the position of the first event to which a release has responded with a call, or 0."""
    made = (journal.calls[ordinal].call for ordinal in journal.order())
    return min((call.cause for call in made if call.release == release), default=0)


def is_result_held(call: Step) -> bool:
    """Return whether a flow has got the result of a call. It has not if the call failed, or lost a race."""
    return call.status == "succeeded" and not call.neutral


def _has_message(journal: Journal, step: Step | None) -> bool:
    if step is None or not step.answer:
        return False
    action = journal.node(step.ordinal).action
    return isinstance(action, WaitAction) and bool(action.signal)


def _start_of_failure(journal: Journal, steps: Mapping[int, Step], cause: Cause) -> int:
    """Return the position of the failure, or that of the cancellation during which its call has failed."""
    finished_at = journal.finish_positions()
    for entry in journal.entries if cause.parking is None or cause.parking.reruns_call else ():
        is_cause = entry.kind == "cancel" and finished_at.get(entry.ordinal) == cause.failed_at
        if is_cause and entry.ordinal in steps and steps[entry.ordinal].status in BAD:
            return entry.number
    return cause.failed_at


def _find_cut(journal: Journal, positions: Set[int], void: Collection[int]) -> tuple[int, int]:
    """Return the index of the first event that has to turn out differently, and the position before it."""
    seen = 0
    for index, entry in enumerate(journal.entries):
        if entry.kind not in EVENTS:
            continue
        if seen + 1 in positions or entry.kind == "stop" or (entry.kind == "finish" and entry.ordinal in void):
            return index, seen
        seen += 1
    return len(journal.entries), seen


def _late_reactions(journal: Journal, later: list[Entry], seen: int, *, keeps_patches: bool) -> list[Entry]:
    """Return the entries after the cut that respond to an event before it. Events arrive while an activation runs.

    A later patch is decided again, unless steps are kept that may belong to the branch which it has chosen.
    """
    calls = [entry for entry in later if entry.kind == "call" and journal.calls[entry.ordinal].call.cause <= seen]
    cancels = [entry for entry in later if entry.kind == "cancel" and entry.number <= seen]
    patches = [entry for entry in later if entry.kind == "patch" and (keeps_patches or entry.number <= seen)]
    return calls + cancels + patches


def _shadowed_deadlines(journal: Journal, prefix: list[Entry], remaining: Set[int]) -> set[int]:
    """Return the deadlines that cannot be removed, because a replay tells them from a later one only by their order."""
    shadowed = set[int]()
    later = set[tuple[int, int]]()
    for entry in reversed(prefix):
        if entry.kind == "call" and (call := journal.calls[entry.ordinal].call).is_timeout:
            if entry.ordinal in remaining:
                later.add((call.branch, call.digest))
            elif (call.branch, call.digest) in later:
                shadowed.add(entry.ordinal)
    return shadowed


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


def _later_results(journal: Journal, steps: Mapping[int, Step], ending: int, void: Collection[int]) -> set[int]:
    """Return the candidates for being kept: the calls that succeeded after the failure, or were kept before."""
    kept: set[int] = set()
    if not void:
        # An earlier retry has kept these. Their place among the current calls is unknown, so they may follow any call
        # that runs again.
        kept = {ordinal for ordinal, named in journal.calls.items() if named.is_kept}
    if not ending:
        return kept

    ends = (position for ordinal, position in journal.finish_positions().items() if ordinal in void)
    positions = range(ending, min(ends, default=journal.events + 1))
    cancelled = journal.cancelled()
    for ordinal in journal.order():
        call = journal.calls[ordinal].call
        step = steps.get(ordinal)
        has_result = step is not None and step.status == "succeeded" and ordinal not in cancelled
        is_later = call.cause in positions and not is_cleanup(call, ending)
        if has_result and is_later and _depends_on_arguments(journal, ordinal):
            kept.add(ordinal)
    return kept.difference(void)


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
