"""The rerun of a backfill's existing runs on the current version of their flow."""

from typing import Literal

from attrs import evolve, frozen

from graft.api.deployments import Deploy
from graft.api.inspection import RetryQuery
from graft.api.operations import ALL_STEPS, Retry
from graft.api.protocol import RunReader, Service
from graft.api.repairs import StaleCheck
from graft.api.runs import RunSummary
from graft.api.validation import check_generation, check_upgrade_base
from graft.plan import encode
from graft.statuses import FINAL
from graft.use_cases.operations.run_versions import uses_version
from graft.use_cases.repairs.retries import FindStale
from graft.use_cases.repairs.retry_preview import read_for_retry, read_plan
from graft.use_cases.repairs.stale_steps import StaleSteps, stale_in_retry
from graft.use_cases.repairs.submission import submit_retry

RerunMode = Literal["failed", "all"]


@frozen
class Rerun:
    """The choice of the runs to rerun, and of their steps.

    Attributes:
        mode: `failed` retries the runs that did not succeed. `all` repeats every step of every finished run.
        version: The flow to move the runs to.
    """

    mode: RerunMode
    version: Deploy
    find_stale: FindStale
    check: StaleCheck
    force: bool = False

    def selects(self, run: RunSummary) -> bool:
        return run.status in FINAL and (self.mode == "all" or run.status != "succeeded")

    async def plan(self, reader: RunReader, summary: RunSummary) -> tuple[StaleSteps, Deploy | None]:
        """Return the plan for a run, and its upgrade if it needs one. Raises the UsageError that would refuse it."""
        run = await read_for_retry(reader, summary.run_id, None)
        check_generation(run.run_id, run.generation, summary.generation)
        check_upgrade_base(run.run_id, run.flow_base, self.version.base)
        # Any retry moves the run of an app to the current release.
        is_upgrade = not (run.app or uses_version(run, self.version))
        if self.mode == "all":
            query = RetryQuery(run.run_id, ALL_STEPS)
            query = evolve(query, plan=encode(self.version.plan)) if is_upgrade else query
            stale = StaleSteps(await read_plan(reader, query))
        elif is_upgrade:
            stale = await self.find_stale(run, self.version, None)
        else:
            stale = await stale_in_retry(reader, run, None, self.check)

        stale.check_retry(run.run_id, force=self.force)
        return stale, self.version if is_upgrade else None

    async def submit(self, service: Service, run: RunSummary) -> StaleSteps:
        """Rerun a run unless it has moved on from the generation of `run`, and return the plan. Raises UsageError."""
        stale, version = await self.plan(service, run)
        path = ALL_STEPS if self.mode == "all" else None
        retry = Retry(run.run_id, path, "backfill", self.force, generation=run.generation)
        await submit_retry(service, retry, stale, version)
        return stale
