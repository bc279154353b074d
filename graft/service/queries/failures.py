"""The rule for which failed runs still need attention: the field `failing` of a run query.

A failed run is failing until one of these holds:

- A user has dismissed it.
- It was scheduled, and a run of its schedule with the same params has succeeded, for the same or a later time. So no
  partition clears another. Nor does an unscheduled success clear anything: two customers can order the same thing.
- The run that started it has received the failure, and has not failed itself.

Only dismissals are stored. The rest is derived, so that it also holds for the runs of earlier releases.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import islice, zip_longest
from typing import Final, NamedTuple

import msgspec

from graft.engine.driver.state.view import RunHead, StateView
from graft.engine.records import END_TOPIC, Run, Step, decode_record, run_key
from graft.service.queries.candidates import FULL_SCAN, CandidateSource, Checkpoint
from graft.service.queries.search import param_terms, public_params, schedule_term
from graft.statuses import BAD

MAX_STARTER_STEPS: Final = 10_000  # A failure that a later step has received stays listed.
CHECKPOINT_INTERVAL: Final = 200  # runs between checkpoints


class _Work(NamedTuple):
    """A scheduled run. `terms` are the index terms of its schedule and its params."""

    run: int
    terms: tuple[str, ...]
    params: bytes
    time: int

    @classmethod
    def of(cls, view: StateView, run: Run) -> _Work:
        params = public_params(view, run)
        terms = (schedule_term(run), *param_terms(params))
        return cls(run.no, terms, msgspec.json.encode(params, order="sorted"), run.scheduled_time)

    @property
    def subject(self) -> tuple[str, bytes]:
        """The key that it shares with the runs that do the same work."""
        return self.terms[0], self.params

    def follows(self, other: _Work) -> bool:
        return self.run > other.run and self.time >= other.time


def _search_terms(failures: Sequence[_Work]) -> list[str]:
    """Return groups of alternative terms. A success that supersedes one of the failures has a term of each group."""
    columns = zip_longest(*(failure.terms for failure in failures))
    return [" ".join(set(column)) for column in columns if None not in column]


class FailureFinder:
    """The rule for one search. It remembers the successes that it has read, since many failures may share one."""

    def __init__(self, view: StateView, candidates: CandidateSource | None, checkpoint: Checkpoint) -> None:
        self._view = view
        self._candidates = candidates
        self._checkpoint = checkpoint
        self._successes: dict[tuple[str, bytes], list[_Work]] = {}  # by subject
        self._received: dict[str, dict[int, int]] = {}  # by starter: when it received the failure of each run
        # The runs that the index does not cover are scanned only once, down to this number.
        self._scanned_to: int | None = None
        self._unread = defaultdict[str, list[int]](list)  # by flow: the successes that this scan has passed

    async def failing_among(self, heads: Iterable[RunHead]) -> set[int]:
        """Return the numbers of the failing runs. Only a scheduled one can be cleared by another run's success."""
        runs = (self._view.run(head.no) for head in heads if head.status in BAD)
        failed = [run for run in runs if run is not None and not run.dismissed and not self._is_handled(run)]
        failures = self._not_superseded(_Work.of(self._view, run) for run in failed if run.scheduled_time)
        oldest = min((failure.run for failure in failures), default=0)
        below = None
        # Successes are read newest first, until no failure is left or the pages have reached the oldest one.
        while failures and (below is None or below > oldest):
            page = FULL_SCAN
            if self._candidates is not None:
                page = await self._candidates.lookup(_search_terms(failures), below)
            if page.numbers is None:
                numbers = await self._scan({run.name for run in failed if run.scheduled_time}, below, oldest)
            else:
                numbers = [head.no for head in self._view.heads_of(page.numbers) if head.status == "succeeded"]
            await self._read_successes(numbers)
            failures = self._not_superseded(failures)
            below = page.low
        return {run.no for run in failed if not run.scheduled_time}.union(failure.run for failure in failures)

    def _not_superseded(self, failures: Iterable[_Work]) -> list[_Work]:
        return [failure for failure in failures if not self._is_superseded(failure)]

    def _is_superseded(self, work: _Work) -> bool:
        return any(success.follows(work) for success in self._successes.get(work.subject, ()))

    async def _scan(self, flows: Iterable[str], below: int | None, oldest: int) -> list[int]:
        """Return the successes of these flows that are numbered from `oldest` up and have not been returned yet."""
        if self._scanned_to is None or oldest < self._scanned_to:
            for count, head in enumerate(self._view.heads(self._scanned_to or below, oldest), 1):
                if head.status == "succeeded":
                    self._unread[head.name].append(head.no)
                if count % CHECKPOINT_INTERVAL == 0:
                    await self._checkpoint()
            self._scanned_to = oldest
        return [number for flow in flows for number in self._unread.pop(flow, ())]

    async def _read_successes(self, numbers: Sequence[int]) -> None:
        for count, number in enumerate(numbers, 1):
            run = self._view.run(number)
            if run is not None and run.status == "succeeded" and run.scheduled_time:
                self._remember(_Work.of(self._view, run))
            if count % CHECKPOINT_INTERVAL == 0:
                await self._checkpoint()

    def _remember(self, success: _Work) -> None:
        known = self._successes.setdefault(success.subject, [])
        if success not in known and not self._is_superseded(success):
            known.append(success)

    def _is_handled(self, run: Run) -> bool:
        """Return whether the run's starter has received this failure. That of a later retry is a new one."""
        if not run.starter:
            return False
        if run.starter not in self._received:
            self._received[run.starter] = self._received_failures(run.starter)
        return self._received[run.starter].get(run.no, -1) >= run.ended_wall

    def _received_failures(self, starter_id: str) -> dict[int, int]:
        starter = self._view.run_by_id(starter_id)
        if starter is None or starter.status in BAD:
            return {}
        key = run_key(starter.no)
        rows = self._view.pages("steps", key, run_key(starter.no + 1), group=key)
        steps = (decode_record("steps", data) for _, data in islice(rows, MAX_STARTER_STEPS))
        return {
            step.peer.no: step.ended_wall
            for step in steps
            if isinstance(step, Step) and step.status == "failed" and step.peer and step.peer.topic == END_TOPIC
        }
