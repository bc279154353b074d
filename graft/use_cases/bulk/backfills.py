"""The backfill that `graft backfill` runs and waits for, and the queries that it shares with the HTTP API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import trio
from attrs import evolve, frozen

from graft.api.operations import Resume
from graft.api.starts import Start
from graft.api.validation import scheduled_params
from graft.errors import GraftError, UnknownRun, UsageError
from graft.plan.deployment import DeclaredSchedule, scheduled_run_id
from graft.platform.wall_clock import now_ms
from graft.service.backfill_limits import limit_parallel
from graft.statuses import BAD, FINAL
from graft.use_cases.bulk.runner import POLL_SECONDS, REFUSED, RunResult, awaits_key
from graft.use_cases.explanations.failures import error_title, fatal_errors
from graft.utilities.safe_text import plain_text

if TYPE_CHECKING:
    from graft.api.deployments import Deploy
    from graft.api.protocol import RunReader, Service
    from graft.api.runs import RunSummary
    from graft.use_cases.repairs.changes import FileChange
    from graft.use_cases.repairs.reruns import Rerun
    from graft_dsl import Compiled


@frozen
class BackfillRun:
    """The outcome of a backfill for one scheduled time.

    Attributes:
        existed: True if it has neither started nor rerun the run.
        error: The first error that has failed the run.
        refusal: The reason why the run was not rerun.
        stale: The changes despite which a rerun has kept steps.
    """

    run_id: str
    existed: bool = False
    error: str = ""
    refusal: UsageError | None = None
    stale: Sequence[FileChange] = ()


Report = Callable[["RunSummary", BackfillRun], None]  # called for each run that has finished or is blocked


class Backfill:
    """A backfill of one schedule. `generations` outlives a connection, so that no run is rerun twice."""

    def __init__(
        self,
        engine: Service,
        compiled: Compiled | Deploy,
        schedule: DeclaredSchedule,
        rerun: Rerun | None,
        generations: dict[str, int],
        *,
        no_triggers: bool = False,
    ) -> None:
        self._no_triggers = no_triggers
        self._engine, self._compiled, self._schedule = engine, compiled, schedule
        self._rerun = rerun
        self._generations = generations  # in which each run was first found finished, or else 0
        self._errors: list[GraftError] = []
        self._unsuccessful: dict[str, bool] = {}

    async def run(self, times: Sequence[int], parallel: int, base: Path, report: Report) -> dict[str, bool]:
        """Start, resume or rerun a run for each scheduled time, and wait for them.

        Returns the id of each run that did not succeed or was refused, and whether it was refused.
        """
        params = {at: scheduled_params(self._schedule, self._compiled.plan, at) for at in times}  # fail early
        runs = ((scheduled_run_id(self._schedule.name, at), params[at]) for at in times)
        slots = trio.Semaphore(limit_parallel(self._compiled.plan, runs, parallel, now_ms()))

        async def run_one(time: int, started: trio.Event) -> None:
            try:
                run = await self._start(time, params[time], base)
                started.set()
                await self._follow(run, report)
            except GraftError as error:
                self._errors.append(error)
                nursery.cancel_scope.cancel()
            finally:
                slots.release()

        async with trio.open_nursery() as nursery:
            for time in times:
                await slots.acquire()
                nursery.start_soon(run_one, time, started := trio.Event())
                await started.wait()  # queued runs execute in submission order
        if self._errors:
            raise self._errors[0]
        return self._unsuccessful

    async def _start(self, time: int, params: dict[str, Any], base: Path) -> BackfillRun:
        """Start, resume or rerun the run for a scheduled time."""
        run_id = scheduled_run_id(self._schedule.name, time)
        existing = await find_run(self._engine, self._schedule.name, time)
        generation = existing.generation if existing is not None and existing.status in FINAL else 0
        is_unchanged = self._generations.setdefault(run_id, generation) == generation
        if existing is None:
            plan = self._compiled.plan
            name, retention = self._schedule.name, self._compiled.retention
            start = Start(plan, params, base, run_id, schedule=name, moment=time, retention=retention)
            await self._engine.start_run(evolve(start, no_triggers=self._no_triggers))
        elif existing.status not in FINAL and existing.is_interrupted:
            await self._engine.submit(Resume(run_id))
        elif self._rerun is not None and self._rerun.selects(existing) and is_unchanged:
            return await self._submit_rerun(self._rerun, existing)
        return BackfillRun(run_id, existed=existing is not None)

    async def _submit_rerun(self, rerun: Rerun, run: RunSummary) -> BackfillRun:
        """Rerun a run once its schedule and its flow have room for it."""
        while True:
            try:
                return BackfillRun(run.run_id, stale=(await rerun.submit(self._engine, run)).stale.kept)
            except UsageError as error:
                refusal = error
            if not await awaits_key(self._engine, RunResult(run.run_id, REFUSED, refusal)):
                return BackfillRun(run.run_id, existed=True, refusal=refusal)
            await trio.sleep(POLL_SECONDS)

    async def _follow(self, run: BackfillRun, report: Report) -> None:
        summary = await self._engine.summary(run.run_id)
        if summary.status not in FINAL:
            is_reported = False
            async for event in self._engine.watch(run.run_id):
                if not is_reported and event.what in ("uncertain", "paused", "waiting"):
                    summary = await self._engine.summary(run.run_id)
                    if is_reported := summary.status not in FINAL and bool(summary.paused or summary.waiting):
                        report(summary, run)
            summary = await self._engine.summary(run.run_id)
        if summary.status != "succeeded" or run.refusal is not None:
            self._unsuccessful[run.run_id] = run.refusal is not None
        if summary.status in BAD:
            run = evolve(run, error=await self._describe_error(run.run_id))
        report(summary, run)

    async def _describe_error(self, run_id: str) -> str:
        view = await self._engine.get(run_id, brief=True)
        parts = [part for error in fatal_errors(view)[:1] for part in (error.node, error_title(error))]
        return ": ".join(filter(None, (*parts, plain_text(view.error_line))))


async def find_run(reader: RunReader, schedule: str, time: int) -> RunSummary | None:
    await trio.lowlevel.checkpoint()  # a reader in this process never yields
    try:
        return await reader.summary(scheduled_run_id(schedule, time))
    except UnknownRun:
        return None


async def count_triggered(reader: RunReader, schedule: str, times: Sequence[int], rerun: Rerun | None) -> Counter[str]:
    """Return how many runs of each deployed flow a backfill can trigger at most, and directly."""
    triggers = Counter[str]()
    for flow in await reader.deployments():
        declared = (await reader.deployment(flow.name)).content.triggers if flow.trigger_count else ()
        triggers.update(flow.name for trigger in declared if schedule.partition(":")[0] in trigger.flows)
    triggered = Counter[str]()
    for time in times if triggers else ():
        run = await find_run(reader, schedule, time)
        if run is None or run.status not in FINAL or (rerun is not None and rerun.selects(run)):
            triggered += triggers
    return triggered
