"""The rerun of a backfill's existing runs on the current version of their flow."""

from collections.abc import Mapping
from typing import Literal

from attrs import Factory, frozen

from graft.api.deployments import Deploy
from graft.api.operations import ALL_STEPS, Retry
from graft.api.protocol import RunReader, Service
from graft.api.runs import RunSummary
from graft.statuses import FINAL
from graft.use_cases.repairs.planner import Planner, RepairPlan, carry_out

RerunMode = Literal["failed", "all"]


@frozen
class Rerun:
    """The choice of the runs to rerun, and of their steps.

    Attributes:
        mode: `failed` retries the runs that did not succeed. `all` repeats every step of every finished run.
        version: The flow to move the runs to.
        digests: Those of the plans that the user has confirmed, by run id.
    """

    mode: RerunMode
    version: Deploy
    planner: Planner
    force: bool = False
    digests: Mapping[str, str] = Factory(dict)
    no_triggers: bool = False

    def selects(self, run: RunSummary) -> bool:
        return run.status in FINAL and (self.mode == "all" or run.status != "succeeded")

    async def plan(self, reader: RunReader, run: RunSummary) -> RepairPlan:
        """Return the plan for a run. Raises UsageError if that would be refused, or the run has moved on."""
        path = ALL_STEPS if self.mode == "all" else None
        retry = Retry(run.run_id, path, "backfill", self.force, generation=run.generation, no_triggers=self.no_triggers)
        plan = await self.planner.plan(reader, retry, self.version)
        plan.check(self.digests.get(run.run_id, ""))
        return plan

    async def submit(self, service: Service, run: RunSummary) -> RepairPlan:
        """Rerun a run, and return the plan. Raises UsageError."""
        plan = await self.plan(service, run)
        await carry_out(service, plan)
        return plan
