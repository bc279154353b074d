"""The search for unfinished runs: in the engine's census, and in the lanes of those that wait on disk."""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import chain, groupby, islice, zip_longest
from typing import Final

from attrs import frozen

from graft.engine import Engine
from graft.engine.census import ACTIVITIES, Group, Topic
from graft.engine.driver.state.view import StateView
from graft.engine.records import LANE_KINDS, REMOVED, Lane, run_key
from graft.namespaces import belongs_to, qualify, unqualified
from graft.service.queries.run_index import CandidatePage
from graft.statuses import FINAL

PAGE_SIZE: Final = 200

CANCELLING_LANES: Final = "cancelling"
"""In `Selection.lane_kinds`, the lanes of cancelling runs, whatever their kind."""

MISSED_LANES: Final = "missed"
"""Likewise the lanes whose runs have missed a forced failover, and so may be paused or uncertain when they wake."""


@frozen
class Selection:
    """A necessary condition of a query for an unfinished run. A run that meets it may still not match.

    Attributes:
        topics: It is in memory with one of these, or else shelved in a lane of one of the `lane_kinds`.
        flow: Its flow's name without the namespace. None allows any, as for the other fields.
        app: Likewise its app's name, or "" for a run outside apps.
    """

    topics: tuple[Topic, ...] = ACTIVITIES
    lane_kinds: tuple[str, ...] = LANE_KINDS
    flow: str | None = None
    app: str | None = None
    run_ids: tuple[str, ...] | None = None

    def includes(self, namespace: str | None, flow: str, app: str) -> bool:
        """Return whether it covers a flow and its app, given their stored names."""
        is_named = self.flow in (None, unqualified(flow)) and self.app in (None, unqualified(app))
        return is_named and belongs_to(namespace, flow)


class UnfinishedRuns:
    """A finder of candidates. Without a running `engine`, every run that is not shelved is one."""

    def __init__(self, view: StateView, engine: Engine | None = None) -> None:
        self._view = view
        self._engine = engine

    def page(self, selection: Selection, namespace: str | None, below: int | None) -> CandidatePage:
        """Return the newest candidates with numbers under `below`."""
        if selection.run_ids is not None and namespace is not None:
            named = {self._view.run_no(qualify(namespace, run_id)) for run_id in selection.run_ids}
            heads = self._view.heads_of(no for no in named if no and (below is None or no < below))
            return CandidatePage(0, sorted((head.no for head in heads if head.status not in FINAL), reverse=True))

        sources = [group.newest(below) for group in self._groups(selection, namespace)]
        if self._engine is None and selection.topics:
            rows = self._view.pages("live", stop=None if below is None else run_key(below), reverse=True)
            sources.append(int.from_bytes(key, "big") for key, mark in rows if mark != REMOVED)
        for lane in self._lanes(selection, namespace):
            sources.append(self._view.shelved_runs(lane.name, below=below, reverse=True))
        numbers = [no for no, _ in islice(groupby(heapq.merge(*sources, reverse=True)), PAGE_SIZE)]
        return CandidatePage(numbers[-1] if len(numbers) == PAGE_SIZE else 0, numbers)

    def all(self, selection: Selection, namespace: str | None = None) -> Iterator[int]:
        """Yield the candidates, newest first. Entries may be applied during the iteration."""
        below = None
        while below != 0:
            page = self.page(selection, namespace, below)
            yield from page.numbers or ()
            below = page.low

    def sample(self, selections: list[Selection], namespace: str | None, limit: int | None) -> list[int]:
        """Return the oldest run of each group and lane, and up to `limit` more.

        Those come from the first selections, whose groups and lanes take turns.
        """
        numbers = self._view.resident_runs() if self._engine is None else []
        rounds = []
        for selection in selections:
            sources = [iter(group.runs) for group in self._groups(selection, namespace)]
            sources += [self._view.shelved_runs(lane.name) for lane in self._lanes(selection, namespace)]
            numbers += [no for source in sources for no in islice(source, 1)]
            rounds.append(chain.from_iterable(zip_longest(*sources, fillvalue=0)))
        numbers += islice(filter(None, chain.from_iterable(rounds)), limit)
        return sorted(set(numbers))

    def _groups(self, selection: Selection, namespace: str | None) -> Iterator[Group]:
        for group in () if self._engine is None else self._engine.census(*selection.topics):
            if selection.includes(namespace, group.flow, "" if group.release is None else group.release.app):
                yield group

    def _lanes(self, selection: Selection, namespace: str | None) -> Iterator[Lane]:
        meta = self._view.meta() if self._engine is None else self._engine.state.meta
        for lane in self._view.lanes() if self._engine is None else self._engine.state.lanes.values():
            kinds = {lane.kind, CANCELLING_LANES} if lane.is_cancelling else {lane.kind}
            if lane.seen_failovers < len(meta.backlog_failovers):
                kinds.add(MISSED_LANES)
            if kinds.intersection(selection.lane_kinds) and selection.includes(namespace, lane.flow, lane.app):
                yield lane
