"""`graft upgrade --all`: the upgrade of many runs, each of which is accepted or refused independently."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from attrs import frozen

from graft.api.deployments import Deploy
from graft.api.operations import Upgrade
from graft.api.protocol import Service
from graft.errors import Denied, ErrorCode, GraftError, UnknownRun
from graft.statuses import FINAL
from graft.use_cases.bulk.live_checks import FATAL_ERRORS
from graft.use_cases.connections.location import Location
from graft.use_cases.repairs.planner import Planner, carry_out, check_upgrade
from graft.use_cases.repairs.retries import describe_upgrade
from graft.use_cases.repairs.stale_steps import retry_warnings
from graft.use_cases.run_environment.checks import environment_warning

UPGRADED: Final = "upgraded"
UNCHANGED: Final = "unchanged"
FINISHED: Final = "finished"
REFUSED: Final = "refused"


@frozen
class UpgradeResult:
    """The outcome for one run. In a preview, `upgraded` means that it has passed the checks.

    Attributes:
        outcome: `upgraded`, `unchanged`, `finished` or `refused`.
        notes: The reason for a refusal, or what the upgrade changes.
    """

    run_id: str
    outcome: str
    notes: tuple[str, ...] = ()


@frozen
class BulkUpgrade:
    """An upgrade to `target`, or else of each run to the current release of its app. `base` has the uploaded files."""

    service: Service
    target: Deploy | None
    base: str
    keep: tuple[str, ...]
    reason: str
    location: Location
    is_preview: bool
    planner: Planner

    async def upgrade_all(self, run_ids: Sequence[str], report: Callable[[UpgradeResult], None]) -> None:
        """Upgrade the runs in turn, and report each result. Raises only errors that would repeat for every run."""
        for run_id in run_ids:
            report(await _catching_refusals(run_id, self._upgrade))

    async def _upgrade(self, run_id: str) -> UpgradeResult:
        view = await self.service.get(run_id)
        if view.status in FINAL:
            # An upgrade would retry it.
            return UpgradeResult(run_id, FINISHED)
        # An app's own plan and base stand for its current release.
        target = self.target or Deploy(view.plan, view.flow_base)
        upgrade = Upgrade(run_id, target.plan, target.base, self.keep, self.reason)
        plan = await self.planner.plan(self.service, upgrade, run=view)
        warnings = [f"warning: {text}" for text in retry_warnings(plan.stale.kept, run_id, self.location.flags)]
        if not self.is_preview:
            await carry_out(self.service, plan.on_base(self.base or target.base))
            return UpgradeResult(run_id, UPGRADED, tuple(warnings))

        notes = [] if view.app else [line.strip() for line in describe_upgrade(view, upgrade, plan.stale)[1:]]
        notes += warnings
        if warning := environment_warning(self.location, view, "upgrade"):
            notes.append(f"warning: {warning}")
        notes.append(await check_upgrade(self.service, plan.on_base(self.base or target.base)))
        return UpgradeResult(run_id, UPGRADED, tuple(filter(None, notes)))


async def _catching_refusals(run_id: str, upgrade: Callable[[str], Awaitable[UpgradeResult]]) -> UpgradeResult:
    try:
        return await upgrade(run_id)
    except UnknownRun:
        return UpgradeResult(run_id, FINISHED)
    except GraftError as error:
        # Permission to upgrade depends on the approvals of each run.
        if isinstance(error, FATAL_ERRORS) and not isinstance(error, Denied):
            raise
        if getattr(error, "code", "") == ErrorCode.SAME_PLAN:
            return UpgradeResult(run_id, UNCHANGED)
        return UpgradeResult(run_id, REFUSED, (error.message, *(error.hint or "").splitlines()))
