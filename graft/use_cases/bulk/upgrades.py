"""`graft upgrade --all`: the upgrade of many runs, each of which is accepted or refused independently."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from attrs import frozen

from graft.api.protocol import Service
from graft.api.repairs import OnStale
from graft.errors import Denied, ErrorCode, GraftError, UnknownRun
from graft.plan import Plan
from graft.plan.apps import split_app_base
from graft.statuses import FINAL
from graft.use_cases.bulk.live_checks import FATAL_ERRORS
from graft.use_cases.connections.location import Location
from graft.use_cases.repairs.recovery import check_upgrade, upgrade_run
from graft.use_cases.repairs.upgrade_preview import describe_upgrade
from graft.use_cases.run_environment.checks import environment_warning, stale_check

UPGRADED: Final = "upgraded"
UNCHANGED: Final = "unchanged"
FINISHED: Final = "finished"
REFUSED: Final = "refused"


@frozen
class UpgradeTarget:
    """The code to upgrade runs to. `directory` has its files, unless it is the release of an app."""

    plan: Plan
    base: str
    directory: Path | None = None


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
    """An upgrade to `target`, or else of each run to the current release of its app."""

    service: Service
    target: UpgradeTarget | None
    keep: tuple[str, ...]
    reason: str
    location: Location
    is_preview: bool
    policy: OnStale | None = None

    async def upgrade_all(self, run_ids: Sequence[str], report: Callable[[UpgradeResult], None]) -> None:
        """Upgrade the runs in turn, and report each result. Raises only errors that would repeat for every run."""
        for run_id in run_ids:
            report(await _catching_refusals(run_id, self._upgrade))

    async def _upgrade(self, run_id: str) -> UpgradeResult:
        from graft.use_cases.repairs.stale_steps import StaleSteps, retry_warnings, stale_in_upgrade

        view = await self.service.get(run_id)
        if view.status in FINAL:
            # An upgrade would retry it.
            return UpgradeResult(run_id, FINISHED)
        # An app's own plan and base stand for its current release.
        target = self.target or UpgradeTarget(view.plan, view.flow_base)
        stale = StaleSteps()
        notes: list[str] = []
        if target.directory is not None and split_app_base(view.flow_base) is None:
            stale = await stale_in_upgrade(
                self.service, view, target.plan, target.directory, self.keep, stale_check(self.location, self.policy)
            )
            if self.is_preview:
                lines = describe_upgrade(view, target.plan, self.keep, stale.effect, stale.reasons)
                notes += [line.strip() for line in lines[1:]]
            notes += [f"warning: {text}" for text in retry_warnings(stale.kept, run_id, self.location.flags)]
        if self.is_preview and (warning := environment_warning(self.location, view, "upgrade")):
            notes.append(f"warning: {warning}")

        arguments = (self.service, run_id, target.plan, target.base, self.keep)
        if not self.is_preview:
            await upgrade_run(*arguments, stale, self.reason)
            return UpgradeResult(run_id, UPGRADED, tuple(notes))
        notes.append(await check_upgrade(*arguments, path=None, force=False, stale=stale))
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
