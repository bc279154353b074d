"""An index of the calls of an async flow: their order, their loops, their outcomes and their failures.

The store has no counters for these, and a run page reads them after every change. So a reader builds the index when a
scope is first inspected, and from then on reads only the new entries of its journal and the calls that are unfinished.
A finished call changes only through a retry, an upgrade or a restart, each of which starts another index.

A loop is recognized by its call sites: it is a stretch of calls in which sites keep recurring. Looking for an exact
period instead would miss loops whose bodies branch or run concurrently.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable
from typing import Final

from attrs import define

from graft.engine.driver.state.interaction import discard_reason
from graft.engine.journal import Journal
from graft.engine.records import NONE, UNDO, Scope, Step
from graft.plan.calls import EVENTS, Call
from graft.service.queries.inspection.items import count_items
from graft.service.queries.inspection.states import Pacer, RunState
from graft.statuses import BAD, FINAL
from graft.utilities.caches import LruCache

CACHED_INDEXES: Final = 128
MAX_LOOP_BODY: Final = 50  # calls between two from the same site
MIN_LOOP_CALLS: Final = 10
MIN_LOOP_ROUNDS: Final = 3  # calls per site, on average

Site = tuple[str, str]
"""The name of a call and its source line."""


@define
class Stretch:
    """The calls from the position `start` up to `end`, among which sites recur."""

    start: int
    end: int
    # The number of calls from each site, in the order of their first calls.
    sites: Counter[Site]

    @property
    def is_loop(self) -> bool:
        return self.end - self.start >= max(MIN_LOOP_CALLS, MIN_LOOP_ROUNDS * len(self.sites))


class CallIndex:
    """The calls of one history. A call's position is its index in `ordinals`."""

    def __init__(self, abandoned: Iterable[int] = ()) -> None:
        # The calls of rejected messages that have yet to be listed, latest first. The journal has no entries for them.
        self._abandoned = sorted(abandoned, reverse=True)
        # The listed calls in order. A deadline is listed only once it has expired.
        self.ordinals: list[int] = []
        self.positions: dict[int, int] = {}
        # For every call, by ordinal, the index of its entry in the journal.
        self.ranks: dict[int, int] = {}
        # Invariant: the stretches are in order, and each position is in exactly one.
        self.stretches: list[Stretch] = []
        # The ordinals of the calls that were unfinished when they were last read, in order.
        self.unfinished: dict[int, None] = {}
        # The number of the other calls by status, except for the deadlines that were met.
        self.finished = Counter[str]()
        # The number of failed steps that each finished call is or contains, by ordinal, unless that is 0.
        self.failures: dict[int, int] = {}
        # The ordinals of the calls in `failures` that did not succeed.
        self._unsuccessful: set[int] = set()
        # The number of events that were read, and the number at which each call finished, by ordinal.
        self._events = 0
        self._finished_at: dict[int, int] = {}
        # The number of the latest event after which the flow made a call without handling an exception.
        self._continued_at = 0
        # The messages that finished calls have received, and that the function may still discard, by ordinal.
        self._messages: dict[int, int] = {}
        self.entries_read = 0
        self._last_positions: dict[Site, int] = {}

    def read_entry(self, journal: Journal) -> None:
        """Add the next entry of the journal."""
        entry = journal.entries[self.entries_read]
        self.entries_read += 1
        if entry.kind in EVENTS:
            self._events += 1
        if entry.kind == "finish":
            self._finished_at[entry.ordinal] = self._events
        if entry.kind == "call" and (made := journal.calls[entry.ordinal].call).unwinds == 0:
            self._continued_at = max(self._continued_at, made.cause)
        while entry.kind == "call" and self._abandoned and self._abandoned[-1] < entry.ordinal:
            self._add_abandoned(journal, self._abandoned.pop())
        if entry.kind == "call" and entry.ordinal not in self.ranks:
            self.ranks[entry.ordinal] = self.entries_read
            self.unfinished[entry.ordinal] = None
        if entry.kind in ("call", "finish") and entry.ordinal not in self.positions:
            call = journal.calls[entry.ordinal].call
            if entry.kind == "finish" or not call.is_timeout:
                self._append(entry.ordinal, call)

    def _add_abandoned(self, journal: Journal, ordinal: int) -> None:
        call = journal.calls[ordinal].call
        if not call.is_timeout:
            self.ranks[ordinal] = self.entries_read
            self.unfinished[ordinal] = None
            self._finished_at[ordinal] = self._continued_at
            self._append(ordinal, call)

    def _append(self, ordinal: int, call: Call) -> None:
        position = len(self.ordinals)
        self.ordinals.append(ordinal)
        self.positions[ordinal] = position
        site = (call.name, call.line)
        previous = self._last_positions.get(site)
        self._last_positions[site] = position
        if previous is None or position - previous > MAX_LOOP_BODY:
            self.stretches.append(Stretch(position, position + 1, Counter([site])))
            return
        while self.stretches[-1].start > previous:
            merged = self.stretches.pop()
            self.stretches[-1].sites.update(merged.sites)
        stretch = self.stretches[-1]
        stretch.sites[site] += 1
        stretch.end = position + 1

    def settle(self, step: Step, call: Call, failures: int) -> None:
        """Record the outcome of a call, unless a concurrent update has done so."""
        if step.ordinal not in self.unfinished:
            return
        del self.unfinished[step.ordinal]
        if not is_met_deadline(step, call):
            self.finished[step.status] += 1
        if step.answer and step.status == "succeeded":
            self._messages[step.ordinal] = step.answer
        if failures:
            self.failures[step.ordinal] = failures
            if step.status != "succeeded":
                self._unsuccessful.add(step.ordinal)

    def count_discarded(self, state: RunState, seen: int) -> None:
        """Count the waits whose message was discarded as skipped. The function has handled `seen` events."""
        for ordinal, answer in list(self._messages.items()):
            if discard_reason(state.view, state.run.no, answer):
                self.finished["succeeded"] -= 1
                self.finished["skipped"] += 1
                del self._messages[ordinal]
            elif 0 < self._finished_at.get(ordinal, 0) <= seen:
                del self._messages[ordinal]

    def open_failures(self, function_status: str) -> set[int]:
        """Return the ordinals of the finished calls whose failures the flow is not known to have continued after.

        A call in `except` or `finally` proves nothing, since the exception may still propagate. If the function has
        failed, any failure may be among its causes, because a task can hold an exception until it is awaited.
        """
        if function_status == "succeeded":
            return set()
        if function_status in BAD:
            return set(self._unsuccessful)
        return {i for i in self._unsuccessful if not 0 < self._finished_at.get(i, 0) <= self._continued_at}

    def stretch_at(self, position: int) -> Stretch:
        return self.stretches[bisect_right(self.stretches, position, key=lambda stretch: stretch.start) - 1]


def is_met_deadline(step: Step, call: Call) -> bool:
    return call.is_timeout and step.status == "cancelled"


class CallIndexes:
    """The indexes of the scopes that were inspected most recently."""

    def __init__(self) -> None:
        self._indexes = LruCache[tuple[int, int, int, int], CallIndex](CACHED_INDEXES)

    async def read(self, state: RunState, scope: Scope, pacer: Pacer) -> tuple[CallIndex, Journal]:
        """Return the current index of a scope that runs an async flow, and its journal. Concurrent calls are safe."""
        journal = state.values.journal(scope)
        history = state.scope(scope.run, scope.no).history
        assert journal is not None, f"{scope} is not an async flow"
        assert history is not None
        key = (scope.run, scope.no, state.values.run(scope.run).generation, history.epoch)
        # A retry may have deleted the step of an abandoned call.
        abandoned = (ordinal for ordinal in scope.abandoned if state.step(scope.run, scope.no, ordinal) is not None)
        index = self._indexes.get(key) or self._indexes.put(key, CallIndex(abandoned))
        while index.entries_read < len(journal.entries):
            index.read_entry(journal)
            if pacer.is_due():
                await pacer.checkpoint()
        for ordinal in list(index.unfinished):
            step = state.step(scope.run, scope.no, ordinal)
            if step is not None and step.status in FINAL:
                index.settle(step, journal.calls[ordinal].call, await self.count_failures(state, step, pacer))
            if pacer.is_due():
                await pacer.checkpoint()
        index.count_discarded(state, history.seen)
        return index, journal

    async def count_failures(self, state: RunState, step: Step, pacer: Pacer) -> int:
        """Count the failed steps inside a step, or else the step itself. An item of a map counts as one."""
        if step.child == NONE:
            return int(step.status in BAD)
        scope = state.scope(step.run, step.child)
        if scope.node != NONE:
            return (await count_items(state, scope, pacer)).get("failed", 0) or int(step.status in BAD)
        count = 0
        if scope.history is not None and scope.status != "ended":
            index, _ = await self.read(state, scope, pacer)
            count = sum(index.failures.values())
            inner_steps = list(filter(None, (state.step(scope.run, scope.no, i) for i in index.unfinished)))
        else:
            # The function of an async flow only passes on the failure of a call.
            inner_steps = [
                inner
                for inner in state.steps(scope)
                if scope.history is None or scope.is_call(inner.ordinal) or inner.ordinal == UNDO
            ]
        for inner in inner_steps:
            count += await self.count_failures(state, inner, pacer)
            if pacer.is_due():
                await pacer.checkpoint()
        return count or int(step.status in BAD)
