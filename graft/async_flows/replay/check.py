"""The comparison of what the function does with what its journal says that it did.

A replay has *diverged* in two cases:

* The journal has something that the function has not done: a call, or a cancellation. That shows when the entry is
  read, because the event that caused it precedes it, and the loop has been run until idle since.
* The function has done something that the journal lacks, in response to an event that an earlier activation has already
  handled. That shows only at the end of the journal, since the entry could still follow. After a retry it is expected.

A recorded call also fails to match if JSON that the flow has received now stands for another enum member or field
(`graft.async_flows.values.converted_names`).

In an app, a call of another release may match although its arguments differ (`releases`).

Nothing is recorded for a replay that has diverged. `graft.engine.calls.settle` then parks the function, or fails it.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from graft.async_flows.flow_run import FlowRun
from graft.async_flows.pending import AwaitedCall, LoopTimer, StepCall, describe_call
from graft.async_flows.replay import divergence
from graft.async_flows.replay.arguments import ArgumentReader
from graft.async_flows.replay.divergence import Diverged
from graft.async_flows.replay.edited_calls import RecordedCall, argument_reader
from graft.async_flows.replay.releases import OtherReleases
from graft.async_flows.replay.renames import argument_names, by_name, describe_type
from graft.async_flows.specs import PeerCall, without_derived
from graft.async_flows.step_loop import StepLoop, encode_arguments
from graft.errors import GraftError
from graft.plan.calls import Call, CallDetails, PageEntry
from graft.plan.defaults import without_marks
from graft.statuses import CANCELLED_BY_FLOW

_OTHER_RELEASE: Final = (
    "if the flow was edited after release {release}, put that change under `graft.patched`. If {release} was withdrawn "
    "and made the call without `graft.patched`, use `graft retry --flow FLOW --ran-on {release} --redo`. "
    "If a task was only renamed, declare its old name with `@task(name=…)`"
)


class ReplayCheck:
    """The checks for one execution. Each method raises Diverged, and can then be repeated."""

    def __init__(self, loop: StepLoop, run: FlowRun, *, is_upgrade: bool) -> None:
        self._loop = loop
        self._calls = loop.calls
        self._run = run
        self.other_releases = OtherReleases(loop)
        # The values of `Call.python` so far. A change of version may explain a divergence.
        self._pythons: set[int] = set()
        # True in the check of an upgrade, and once the journal has had a call of another release of the app.
        self._is_edited = is_upgrade

    @cached_property
    def _reader(self) -> ArgumentReader:
        return argument_reader(self._loop.services)

    # What the journal has, the function must have done.

    def match_call(self, entry: PageEntry) -> None:
        """Pair a `call` entry with a call that the function has made."""
        recorded = entry.call
        assert recorded is not None
        self._pythons.add(recorded.python)
        change = self._loop.converted_names.find_change(recorded.names)
        if change is not None:
            raise divergence.renamed(*change)
        self._is_edited |= recorded.release != self._loop.services.release
        call = self._calls.unrecorded.find(recorded)
        if call is None and entry.details is not None and recorded.template:
            call = self._find_renamed(entry)
        if call is not None:
            self._calls.pair(call, recorded, entry.ordinal, entry.path)
        elif entry.details is not None and self.other_releases.has_made(recorded):
            self.other_releases.defer(entry)
        else:
            error = self._unmatched(recorded, entry.details)
            error.needs_details = entry.details is None and bool(recorded.template)
            raise error
        self.other_releases.note_entry(entry.ordinal, call)

    def _find_renamed(self, entry: PageEntry) -> StepCall | None:
        """Return a new call that only has other names for the task, the arguments or the classes of a recorded one."""
        recorded = RecordedCall(entry, self._loop.services)
        # These are deferred, and then paired without taking quadratic time if a map has also been edited.
        if self.other_releases.has_made(recorded.call):
            return None
        # A worker of version 0.4 passes on the marks of a result.
        expected = self._reader.with_current_names(without_marks(recorded.arguments()))
        for call in self._calls.unrecorded:
            if not (isinstance(call, StepCall) and call.spec.name in (recorded.call.name, recorded.current_name)):
                continue
            names = argument_names([call.spec])
            arguments = by_name(self._reader.with_current_names(call.arguments), names)
            is_equal = encode_arguments(arguments) == encode_arguments(by_name(expected, names))
            if is_equal and recorded.has_secrets_of(call) and recorded.has_identity_of(call):
                return call
        return None

    def match_deferred_calls(self) -> None:
        """Pair the calls of other releases that `match_call` has left. No `call` entry must follow them directly."""
        unmatched = self.other_releases.pair_deferred()
        if unmatched is not None:
            raise self._unmatched(unmatched.call, unmatched.details)

    def match_cancellation(self, entry: PageEntry) -> None:
        """Pair a `cancel` entry with a cancellation by the function."""
        if not self._calls.match_cancellation(entry.ordinal):
            raise self._diverged(f"it cancelled {self._describe(entry.ordinal)}", "it does not cancel that")

    def check_finish(self, call: AwaitedCall, entry: PageEntry) -> None:
        """Check that the function has cancelled a call which has ended for that reason."""
        if entry.status == "cancelled" and entry.reason == CANCELLED_BY_FLOW and not call.cancelled_at:
            raise self._diverged(f"it cancelled {call.describe()}", "it does not cancel that")

    # What the function has done for an old event, the journal must have.

    def check_nothing_is_new(self) -> None:
        """Check that each unrecorded call and cancellation, and the function's end, follow a position after `seen`."""
        seen = self._loop.seen
        for ordinal, position in self._calls.unrecorded_cancels.items():
            if position <= seen:
                raise self._diverged(f"it waited for {self._describe(ordinal)}", "it cancels that")
        oldest = next(iter(self._calls.unrecorded), None)
        has_new_call = oldest is not None and oldest.started.cause <= seen
        has_ended_early = 0 < self._run.ended_at <= seen
        if not (has_new_call or has_ended_early):
            return
        for call in self._calls.recorded.values():
            if not isinstance(call, LoopTimer):
                raise self._diverged(f"it waited for {call.describe()}", self._describe_present())
        raise self._diverged("it made no further call there", self._describe_present())

    def check_sleeps_are_unchanged(self) -> None:
        """Refuse an upgrade that changes the length of a sleep in progress, since the recorded length would stay."""
        for call in self._calls.recorded.values():
            if isinstance(call, StepCall) or call.cancelled_at or call.delay.replayed_ms is None:
                continue
            raise self._diverged(f"it called {call.describe()}", f"it sleeps for {call.delay.replayed_ms / 1000:g} s")

    # Messages

    def _diverged(self, recorded: str, replayed: str, difference: str = "") -> Diverged:
        return divergence.diverged(recorded, replayed, difference, self._pythons, is_edited=self._is_edited)

    def _describe(self, ordinal: int) -> str:
        call = self._calls.recorded.get(ordinal)
        return "a call" if call is None else call.describe()

    def _describe_present(self) -> str:
        """Describe what the function does now, in place of what the journal has."""
        oldest = next(iter(self._calls.unrecorded), None)
        if oldest is not None:
            return f"it calls {oldest.describe()}"
        if not self._run.ended_at:
            return f"it waits at {self._run.waiting_lines()}"
        error = self._run.ending().error
        if error is None:
            return "it has returned"
        return f"it has raised {type(error).__name__}: {error}"

    def _unmatched(self, recorded: Call, details: CallDetails | None) -> Diverged:
        """Return the error for a recorded call that the function has not made."""
        earlier = f"it called {describe_call(recorded)}"
        if not (recorded.release and self.other_releases.has_made(recorded)):
            return self._compare(earlier, recorded, details)
        error = self._compare(f"on release {recorded.release}, {earlier}", recorded, details)
        error.hint = _OTHER_RELEASE.format(release=recorded.release)
        return error

    def _compare(self, earlier: str, recorded: Call, details: CallDetails | None) -> Diverged:
        """Return the error that contrasts a recorded call, described as `earlier`, with the closest new one."""
        call = self._calls.unrecorded.closest(recorded)
        if call is None:
            return self._diverged(earlier, self._describe_present())
        now = f"it calls {call.describe()}"
        if not (isinstance(call, StepCall) and recorded.template and call.spec.name == recorded.name):
            return self._diverged(earlier, now)
        if details is not None:
            return self._diverged(earlier, now, self._difference(call, details) or describe_type(call.spec))
        return self._diverged(earlier, now)

    def _difference(self, call: StepCall, details: CallDetails) -> str:
        """Describe the first difference between a call and a recorded one, or return "" if it cannot be seen."""
        services = self._loop.services
        difference = divergence.describe_arguments(without_derived(services.load(details.arguments)), call.arguments)
        if difference or isinstance(call.spec.target, PeerCall):
            return difference
        try:
            return divergence.describe_templates(details.template.encode(), services.template(call.spec))
        except GraftError:
            # The new call is invalid, which matters less than the divergence.
            return ""
