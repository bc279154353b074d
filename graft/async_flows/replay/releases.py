"""The replay of calls that another release of an app has made, whose arguments an edit may have changed.

Equal calls are paired first, like any others. The rest wait until the journal's run of `call` entries ends, so that
none takes the equal of a later one, and are then paired by `edited_calls`.

The calls that a retry has removed are not entries. The engine gives a new call the place of an equal one, with its
result or its idempotency key. It cannot compare arguments, so the activation names those that a new call extends.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from typing import Final

from graft.async_flows.pending import PendingCall, StepCall, describe_call
from graft.async_flows.replay.arguments import ArgumentReader
from graft.async_flows.replay.divergence import Diverged, describe_mismatch, describe_templates
from graft.async_flows.replay.edited_calls import Candidates, RecordedCall, argument_reader, decode_template
from graft.async_flows.replay.renames import describe_type
from graft.async_flows.specs import PeerCall
from graft.async_flows.step_loop import StepLoop
from graft.errors import GraftError
from graft.plan import Plan
from graft.plan.actions import WaitAction
from graft.plan.calls import REMOVED_START, Call, JournalPage, PageEntry

_ROLL_BACK: Final = "roll back, or keep the old call under `if not graft.patched(…)`"
_CHANGED: Final = (
    f"a release may add arguments, and fields with defaults, to a recorded call, but not change any: {_ROLL_BACK}; "
    "if the recorded result of a task stays valid, declare `@task(arguments_may_change=True)`"
)
_AMBIGUOUS: Final = f"concurrent calls of one name must keep an argument that tells them apart: {_ROLL_BACK}"
_WEAKENED: Final = "a release cannot weaken an approval that a run has asked for: roll back, or start a new run"


class OtherReleases:
    """The calls of other releases in one execution's journal. Its methods can be repeated after an error."""

    def __init__(self, loop: StepLoop) -> None:
        self._loop = loop
        # The calls in the journal that have no equal and are not paired yet, by name and cause.
        self._deferred: dict[tuple[str, int], list[RecordedCall]] = {}
        # The candidates for the latest of those, by the same key.
        self._candidates: dict[tuple[str, int], Candidates] = {}
        # The calls that a retry has removed and that the function has not made again, by ordinal.
        self._removed: dict[int, RecordedCall] = {}
        # The index of the next page of removed calls, or None once all are read.
        self.next_removed: int | None = REMOVED_START

    @cached_property
    def _reader(self) -> ArgumentReader:
        return argument_reader(self._loop.services)

    def has_made(self, recorded: Call) -> bool:
        """Return whether a call is a step of another release than this one."""
        release = self._loop.services.release
        return bool(release and recorded.template) and recorded.release != release

    # The calls in the journal

    def note_entry(self, ordinal: int, call: PendingCall | None) -> None:
        """Note a `call` entry, and the equal call that it was paired with, if any."""
        self._removed.pop(ordinal, None)
        if isinstance(call, StepCall) and (candidates := self._candidates.get(_key_of(call.started))):
            candidates.discard(call)

    def defer(self, entry: PageEntry) -> None:
        """Keep a `call` entry with details for `pair_deferred`."""
        recorded = RecordedCall(entry, self._loop.services)
        key = _key_of(recorded.call)
        if not self._candidates_for(key):
            key = (recorded.current_name, recorded.call.cause)
        self._deferred.setdefault(key, []).append(recorded)

    def pair_deferred(self) -> RecordedCall | None:
        """Pair the deferred calls, and return the first that has no new call of its name. Raises Diverged."""
        for key, deferred in list(self._deferred.items()):
            candidates = self._candidates_for(key)
            for find in (candidates.extending, candidates.changing):
                for recorded, call in candidates.pair(deferred, find):
                    self._loop.calls.pair(call, recorded.call, recorded.ordinal, recorded.path)
            if deferred:
                self._explain(deferred[0], candidates)
                return deferred[0]
            del self._deferred[key]
        return None

    def _candidates_for(self, key: tuple[str, int]) -> Candidates:
        """Return the unrecorded calls with a name and a cause. The function has made them all by now."""
        if key not in self._candidates:
            _, cause = key
            self._candidates = {other: kept for other, kept in self._candidates.items() if other[1] == cause}
            calls = [call for call in self._new_calls() if _key_of(call.started) == key]
            self._candidates[key] = Candidates(calls, self._reader)
        return self._candidates[key]

    def _new_calls(self) -> list[StepCall]:
        return [call for call in self._loop.calls.unrecorded if isinstance(call, StepCall)]

    def _explain(self, recorded: RecordedCall, candidates: Candidates) -> None:
        """Raise the error for a call that cannot be paired, unless it has no candidate at all."""
        call = candidates.closest(recorded)
        if call is None:
            return
        if recorded.may_change_to(call) or any(candidates.extending(recorded)):
            raise self._ambiguous(recorded)
        difference = candidates.describe_change(recorded, call)
        if not difference and (template := self._template_of(call)):
            difference = describe_templates(recorded.details.template.encode(), template) or describe_type(call.spec)
        raise self._diverged(recorded, f"calls {call.describe()}", _CHANGED, difference)

    # The calls that a retry has removed

    def read_removed(self, page: JournalPage) -> None:
        """Read the next page of removed calls. The last one is empty."""
        for entry in page.entries:
            if entry.details is not None:
                self._removed[entry.ordinal] = RecordedCall(entry, self._loop.services)
        self.next_removed = None
        if page.entries:
            self.next_removed = REMOVED_START + page.entries[-1].ordinal + 1

    def find_repeats(self) -> None:
        """Set `StepCall.repeats` for each unrecorded call that extends a removed one. Raises Diverged."""
        new_calls: dict[str, list[StepCall]] = {}
        for call in self._new_calls():
            call.repeats = 0
            if not call.cancelled_at:
                new_calls.setdefault(call.spec.name, []).append(call)
        removed: dict[str, list[RecordedCall]] = {}
        for recorded in self._removed.values():
            name = recorded.call.name if recorded.call.name in new_calls else recorded.current_name
            removed.setdefault(name, []).append(recorded)
        for name, calls in new_calls.items():
            self._find_repeats_among(removed.get(name, []), calls)

    def _find_repeats_among(self, removed: list[RecordedCall], calls: list[StepCall]) -> None:
        # The engine pairs equal calls by itself, in order.
        equal = Counter(recorded.call.digest for recorded in removed) & Counter(call.started.digest for call in calls)
        left = [removed[index] for index in _unpaired((recorded.call for recorded in removed), equal)]
        left = [recorded for recorded in left if self.has_made(recorded.call)]
        others = [calls[index] for index in _unpaired((call.started for call in calls), equal)]
        if not (left and others):
            return
        candidates = Candidates(others, self._reader)
        for recorded, call in candidates.pair(left, candidates.extending):
            call.repeats = recorded.ordinal
        for recorded in left:
            if any(candidates.extending(recorded)):
                raise self._ambiguous(recorded)

    def check_approvals(self, *, is_rewound: bool) -> None:
        """Raise Diverged if the function drops or widens a restricted approval that a retry has removed."""
        new_calls = self._new_calls()
        for recorded in self._removed.values():
            approvals = [(name, wait) for name, wait in _waits(recorded.template) if wait.by]
            if not (approvals and self.has_made(recorded.call)):
                continue
            namesakes = {
                call: decode_template(template)
                for call in new_calls
                if call.spec.name == recorded.call.name and (template := self._template_of(call))
            }
            successor = next((call for call, plan in namesakes.items() if _keeps_approvals(approvals, plan)), None)
            if successor is not None:
                new_calls.remove(successor)
                continue
            # After the cut the flow may take another path, so only its question identifies the approval.
            was_before_cut = is_rewound and recorded.call.cause <= self._loop.seen
            questions = [approval.ask for _, approval in approvals]
            if was_before_cut or any(wait.ask in questions for plan in namesakes.values() for _, wait in _waits(plan)):
                _, approval = approvals[0]
                raise self._diverged(recorded, f"does not restrict that to {', '.join(approval.by)}", _WEAKENED)

    # Messages

    def _template_of(self, call: StepCall) -> bytes:
        """Return the template of a new call, or b"" if it is invalid. That is reported if the call is to start."""
        if isinstance(call.spec.target, PeerCall):
            # It has no options to compare, and no approvals of this run.
            return b""
        try:
            return self._loop.services.template(call.spec)
        except GraftError:
            return b""

    def _ambiguous(self, recorded: RecordedCall) -> Diverged:
        return self._diverged(recorded, "has changed several such calls, and it is unclear which that is", _AMBIGUOUS)

    def _diverged(self, recorded: RecordedCall, now: str, hint: str, difference: str = "") -> Diverged:
        earlier = f"the release {recorded.call.release or 'before the app'} called {describe_call(recorded.call)}"
        message = describe_mismatch(difference, earlier, f"the release {self._loop.services.release} {now}")
        return Diverged(message, hint=hint)


def _key_of(call: Call) -> tuple[str, int]:
    return call.name, call.cause


def _unpaired(calls: Iterable[Call], equal: Counter[int]) -> list[int]:
    """Return the indexes of the calls that remain without the first few of each digest, which `equal` counts."""
    seen: Counter[int] = Counter()
    indexes = []
    for index, call in enumerate(calls):
        seen[call.digest] += 1
        if seen[call.digest] > equal[call.digest]:
            indexes.append(index)
    return indexes


def _waits(template: Plan) -> list[tuple[str, WaitAction]]:
    """Return the approvals in a template, including those of a sub-flow, with the names of their nodes."""
    nodes = (node for block in template.blocks for node in (*block.nodes, *block.finals))
    return [
        (node.name, node.action) for node in nodes if isinstance(node.action, WaitAction) and not node.action.signal
    ]


def _keeps_approvals(approvals: list[tuple[str, WaitAction]], template: Plan) -> bool:
    """Return whether a template has each of some approvals, for no further approver and with no other way past it."""

    def is_as_strict(old: WaitAction, new: WaitAction) -> bool:
        is_timeout_safe = new.on_timeout == "fail" or (new.on_timeout, new.default) == (old.on_timeout, old.default)
        return bool(new.by) and set(new.by) <= set(old.by) and is_timeout_safe

    waits = _waits(template)
    return all(any(name == other and is_as_strict(old, new) for other, new in waits) for name, old in approvals)
