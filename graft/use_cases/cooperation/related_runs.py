"""The search for the runs that a run has started or waits for, and their resumption.

A run records only its starter, so its descendants are found by following the starters of unfinished runs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from contextlib import aclosing
from operator import attrgetter

from graft.api.json_records import walk_steps
from graft.api.live_runs import find_live, live_among, live_since
from graft.api.operations import Resume
from graft.api.protocol import RunReader, Service
from graft.api.run_query import IS_PAUSED, OUTSIDE_APPS
from graft.api.runs import RunSummary, RunView
from graft.errors import Denied, Rejected, RunConflict, StorageError, UnknownRun, UsageError
from graft.formatting import counted, join_names
from graft.ids import HOOK_MARK
from graft.reasons import parse_reason
from graft.statuses import FINAL


def awaited_ids(view: RunView) -> list[str]:
    """Return the ids of the runs that a run's steps are waiting for."""
    return list(dict.fromkeys(step.other_run for step in walk_steps(view.steps) if step.awaits_run))


def describe_unfinished(run_id: str, descendants: Sequence[str]) -> str:
    return f"run {run_id} leaves {counted(len(descendants), 'started run')} unfinished: {join_names(descendants)}"


def _awaits_signal(view: RunView) -> bool:
    return any(
        step.status == "waiting" and parse_reason(step.reason).kind == "signal" for step in walk_steps(view.steps)
    )


class RelatedRuns:
    """A reader of the relations between runs. It caches the starters, so it should be short-lived."""

    def __init__(self, reader: RunReader) -> None:
        self._reader = reader
        self._starters: dict[str, RunSummary | None] = {}

    async def _starter_of(self, run: RunSummary) -> RunSummary | None:
        """Return the run's starter, unless it has none or that has been removed. A hook stands for its run."""
        starter_id = run.starter.partition(HOOK_MARK)[0]
        if not starter_id:
            return None
        if starter_id not in self._starters:
            try:
                self._starters[starter_id] = await self._reader.summary(starter_id)
            except UnknownRun:
                self._starters[starter_id] = None
        starter = self._starters[starter_id]
        if starter is None or starter.started_at > run.started_at:  # A later run has taken the id.
            return None
        return starter

    async def _first_ancestor(self, run: RunSummary) -> RunSummary:
        visited = {run.run_id}
        while (starter := await self._starter_of(run)) is not None and starter.run_id not in visited:
            visited.add(starter.run_id)
            run = starter
        return run

    async def descendants(self, run_ids: Collection[str], since: int = 0) -> list[RunSummary]:
        """Return the unfinished runs that descend from any of these, oldest first.

        `since` is a time before which none of `run_ids` started, which shortens the search.
        """
        return await self._descendants_among(await live_since(self._reader, since), run_ids, since)

    async def descendants_outside_apps(self, run_ids: Collection[str]) -> list[RunSummary]:
        """Like `descendants`, without the runs of apps, which depend on no process of the caller."""
        live = [run for run in await find_live(self._reader, OUTSIDE_APPS) if not run.app]
        return await self._descendants_among(live, run_ids, 0)

    async def _descendants_among(
        self, live: Sequence[RunSummary], run_ids: Collection[str], since: int
    ) -> list[RunSummary]:
        self._starters.update((run.run_id, run) for run in live)
        is_in_tree = dict.fromkeys(run_ids, True)
        descendants = []
        for run in reversed(live):
            if await self._descends(run, is_in_tree, since):
                descendants.append(run)
        return descendants

    async def _descends(self, run: RunSummary, is_in_tree: dict[str, bool], since: int) -> bool:
        """Follow a run's starters until `is_in_tree` knows one, and add those on the way to it."""
        chain: set[str] = set()
        descends = False
        while run.starter and run.started_at >= since:
            starter_id = run.starter.partition(HOOK_MARK)[0]
            starter = await self._starter_of(run)
            is_replaced = starter is None and self._starters[starter_id] is not None
            if is_replaced or starter_id in chain:
                break
            # A caller may ask about a run that has been removed since.
            if starter is None or starter_id in is_in_tree:
                descends = is_in_tree.get(starter_id, False)
                break
            chain.add(starter_id)
            run = starter
        is_in_tree.update(dict.fromkeys(chain, descends))
        return descends

    def awaited(self, view: RunView) -> AsyncGenerator[RunView]:
        """Yield the runs that a run waits for, directly or through others, nearest first. Some may have just ended."""
        return self._with_awaited(awaited_ids(view), {view.run_id})

    async def _with_awaited(self, run_ids: Iterable[str], visited: set[str]) -> AsyncGenerator[RunView]:
        pending = deque(run_ids)
        while pending:
            run_id = pending.popleft()
            if run_id in visited:
                continue
            visited.add(run_id)
            try:
                other = await self._reader.get(run_id, brief=True)
            except UnknownRun:
                continue
            yield other
            pending.extend(awaited_ids(other))

    async def dependencies(self, view: RunView) -> AsyncGenerator[RunView]:
        """Yield the runs whose progress may let a waiting run continue.

        Those are the runs that it waits for. If any of them waits for a signal, the sender is unknown, so they include
        the runs that they have messaged, and all that descend from the same starts.
        """
        involved = [view]
        async with aclosing(self.awaited(view)) as others:
            async for other in others:
                involved.append(other)
                yield other  # noqa: ASYNC119 - the caller closes this generator
        receivers = list(filter(_awaits_signal, involved))
        if not receivers:
            return

        addressed = {step.other_run for run in receivers for step in walk_steps(run.steps) if step.other_run}
        partners = [*receivers, *(await live_among(self._reader, addressed) if addressed else ())]
        roots = [await self._first_ancestor(run) for run in partners]
        root_ids = {root.run_id for root in roots}
        senders = [root for root in roots if root.status not in FINAL]
        senders += await self.descendants(root_ids, min(map(attrgetter("started_at"), roots)))
        # The caller stops at the first run that can make progress.
        senders.sort(key=lambda run: run.waiting is not None)
        visited = {run.run_id for run in involved}
        async with aclosing(self._with_awaited((run.run_id for run in senders), visited)) as others:
            async for other in others:
                yield other  # noqa: ASYNC119 - the caller closes this generator


async def resume_interrupted(service: Service, run_id: str) -> bool:
    """Resume a run if it is interrupted, and return whether it was. Raises UsageError if that is refused."""
    if not (await service.summary(run_id)).is_interrupted:
        return False
    try:
        await service.submit(Resume(run_id))
    except RunConflict:
        if (await service.summary(run_id)).is_interrupted:  # noqa: ASYNC120 - otherwise another caller was faster
            raise
    return True


async def resume_all(service: Service, runs: Iterable[RunSummary], notify: Callable[[str], None]) -> list[str]:
    """Resume those of `runs` that are interrupted, and return their ids. Report the first that is refused."""
    resumed = []
    refusals = []
    for run in runs:
        if not run.is_interrupted or run.status in FINAL:
            continue
        try:
            await resume_interrupted(service, run.run_id)
        except (UsageError, Denied, Rejected, StorageError) as error:
            refusals.append(error)
        else:
            resumed.append(run.run_id)
    if refusals:
        notify(f"warning: {counted(len(refusals), 'interrupted run')} cannot be resumed here: {refusals[0]}")
    return resumed


async def resume_related(service: Service, run_id: str, notify: Callable[[str], None]) -> list[str]:
    """Resume the interrupted runs that a run has started or waits for, transitively. Return their ids."""
    live = await find_live(service, IS_PAUSED)
    if not any(run.is_interrupted and run.run_id != run_id for run in live):
        return []

    related = RelatedRuns(service)
    view = await service.get(run_id, brief=True)
    runs: list[RunSummary] = [other async for other in related.awaited(view)]
    roots = [view, *runs]
    runs += await related.descendants({run.run_id for run in roots}, min(run.started_at for run in roots))
    return await resume_all(service, {run.run_id: run for run in runs}.values(), notify)
