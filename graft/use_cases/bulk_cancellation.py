"""The cancellation of all unfinished runs that match a query.

The query is read twice, a page at a time: for the preview, and again while cancelling. A run is cancelled only if it
matches both times. That spares the runs that have started since the preview, and those that have moved on, such as a
queued job that is running by now.

The newest runs go first, so that the slots and keys of older ones do not pass to runs that are about to be cancelled.
But a child goes after its parent, which would otherwise handle the child's end as a failure, and might replace it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from typing import Final, NamedTuple

import trio
from attrs import Factory, define, evolve

from graft.api.operations import Cancel
from graft.api.protocol import RunReader, Service
from graft.api.run_query import RunQuery
from graft.errors import GraftError, RunConflict, UnknownRun
from graft.statuses import FINAL

PAGE_SIZE: Final = 200
MAX_CONCURRENT: Final = 32
"""The number of requests in flight, which share log writes."""
POLL_SECONDS: Final = 0.05

CANCELLED: Final = "cancelled"
SKIPPED: Final = "skipped"
REFUSED: Final = "refused"


class SelectedRun(NamedTuple):
    """A run in a preview. `started_at` tells it from a later run that reuses its id."""

    started_at: int
    starter: str
    is_in_app: bool


@define
class RunSelection:
    """The runs of a preview by id, newest first. `counts` has their number by flow and display status."""

    query: RunQuery
    runs: dict[str, SelectedRun] = Factory(dict)
    counts: Counter[tuple[str, str]] = Factory(Counter)


class CancelResult(NamedTuple):
    """The outcome for one run: `cancelled`, `skipped` because it no longer matches, or `refused` with an `error`."""

    run_id: str
    outcome: str
    error: str = ""


async def select_runs(reader: RunReader, query: RunQuery) -> RunSelection:
    """Find the unfinished runs that match a query, except those whose clean-up is already in progress."""
    selection = RunSelection(evolve(query, live=True))
    async with aclosing(reader.find(selection.query)) as runs:
        async for run in runs:
            if run.status == "cancelling" and not run.is_interrupted:
                continue
            selection.runs[run.run_id] = SelectedRun(run.started_at, run.starter, bool(run.app))
            selection.counts[run.name, run.label] += 1
    return selection


class BulkCancellation:
    """The cancellation of a selection. After a lost connection, `cancel_all` continues with the remaining runs."""

    def __init__(self, selection: RunSelection, reason: str) -> None:
        self._query = selection.query
        self._reason = reason
        self._remaining = dict(selection.runs)
        # The cancelled runs whose clean-up does not run on the workers of an app.
        self._local_runs: list[str] = []
        # The number of each run's ancestors in the selection. A starter is older than the runs that it starts.
        self._depths: dict[str, int] = {}
        for run_id, run in reversed(selection.runs.items()):
            self._depths[run_id] = self._depths.get(run.starter, -1) + 1

    async def cancel_all(self, service: Service, report: Callable[[CancelResult], None]) -> None:
        """Cancel the runs, and report each once. Raises only errors that would repeat for every run."""
        query = self._query
        if not service.is_remote:
            # No process was running the runs. Merely opening their directory changes the statuses that filters see.
            query = evolve(query, where=None)
        by_depth = defaultdict[int, list[str]](list)
        below = None
        while self._remaining:
            page = await service.find_page(query, PAGE_SIZE, below)
            for run in page.runs:
                selected = self._remaining.get(run.run_id)
                if selected is not None and selected.started_at == run.started_at:
                    by_depth[self._depths[run.run_id]].append(run.run_id)
            await self._cancel_batch(service, by_depth.pop(0, []), report)
            below = page.below
            if below is None:
                break
        for depth in sorted(by_depth):
            await self._cancel_batch(service, by_depth[depth], report)
        for run_id in self._remaining:
            report(CancelResult(run_id, SKIPPED))
        self._remaining.clear()

    async def wait_for_cleanup(self, service: Service) -> list[str]:
        """Wait for the clean-up of the cancelled runs outside apps, and return those in which it needs a user."""
        blocked = []
        for run_id in self._local_runs:
            with suppress(UnknownRun):
                while (run := await service.summary(run_id)).status not in FINAL:
                    if run.waiting is not None or run.paused:
                        blocked.append(run_id)
                        break
                    await trio.sleep(POLL_SECONDS)
        return blocked

    async def _cancel_batch(
        self, service: Service, run_ids: Sequence[str], report: Callable[[CancelResult], None]
    ) -> None:
        pending = iter(run_ids)
        errors: list[GraftError] = []

        async def cancel_pending() -> None:
            while not errors and (run_id := next(pending, None)) is not None:
                try:
                    result = await self._cancel(service, run_id)
                except GraftError as error:
                    errors.append(error)
                    return
                selected = self._remaining.pop(run_id)
                if result.outcome == CANCELLED and not selected.is_in_app:
                    self._local_runs.append(run_id)
                report(result)

        async with trio.open_nursery() as nursery:
            for _ in range(min(MAX_CONCURRENT, len(run_ids))):
                nursery.start_soon(cancel_pending)
        if errors:
            # The caller reconnects after `Unreachable`, which it would not recognize in a group.
            raise errors[0]

    async def _cancel(self, service: Service, run_id: str) -> CancelResult:
        with suppress(UnknownRun):
            try:
                await service.submit(Cancel(run_id, reason=self._reason))
            except RunConflict as error:
                status = (await service.summary(run_id)).status
                if status not in FINAL:
                    return CancelResult(run_id, REFUSED, "; ".join(filter(None, (error.message, error.hint))))
                # A child may have been cancelled with its parent.
                if status != "cancelled":
                    return CancelResult(run_id, SKIPPED)
            return CancelResult(run_id, CANCELLED)
        return CancelResult(run_id, SKIPPED)
