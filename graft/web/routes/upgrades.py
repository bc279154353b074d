"""Routes that check and upgrade an unfinished run of an async flow."""

from __future__ import annotations

from typing import Annotated

from attrs import evolve, frozen
from msgspec import Meta

from graft.api.deployments import MAX_VERSION_NUMBER
from graft.api.protocol import Service
from graft.api.validation import check_generation
from graft.use_cases.repairs.live_upgrades import UpgradeCheck, check_live_upgrade, submit_live_upgrade
from graft.web.routes.operations import ACT, Digest, Generation, StalePolicy, stale_check
from graft.web.routing import Call, Route
from graft.web.version_files import open_planner


@frozen
class UpgradeCheckRequest:
    """A request to check a deployed version, or the current one for 0."""

    version: Annotated[int, Meta(ge=0, le=MAX_VERSION_NUMBER)] = 0
    on_stale: StalePolicy | None = None


@frozen
class UpgradeRequest:
    """An upgrade to a deployed version. The number is required, so that a later deploy cannot change the target."""

    version: Annotated[int, Meta(ge=1, le=MAX_VERSION_NUMBER)]
    reason: str = ""
    on_stale: StalePolicy | None = None
    generation: Generation = 0
    digest: Digest = ""


async def check_run_upgrade(call: Call, service: Service, run_id: str, body: UpgradeCheckRequest) -> UpgradeCheck:
    """Replay an unfinished async run with a deployed version, as `graft upgrade --plan` does. The run is unchanged.

    This executes the flow's code, and needs the same permissions as the upgrade.
    """
    async with open_planner(stale_check(call, body.on_stale)) as planner:
        check = await check_live_upgrade(service, run_id, body.version, planner)
    run = await service.summary(run_id)
    names = call.backend.changed_variables(call.caller, [run_id], skip_bound=not run.is_interrupted)
    return evolve(check, changed_variables=tuple(names))


async def upgrade_run(call: Call, service: Service, run_id: str, body: UpgradeRequest) -> None:
    """Move an unfinished async run to a deployed version, with the checks and permissions of `graft upgrade`.

    For an app's run, the version must be that of the current release.
    """
    check_generation(run_id, (await service.summary(run_id)).generation, body.generation)
    async with open_planner(stale_check(call, body.on_stale)) as planner:
        await submit_live_upgrade(service, run_id, body.version, body.reason, planner, body.digest)


ROUTES = (
    Route("POST", "/runs/{run_id}/upgrade-check", check_run_upgrade, ACT),
    Route("POST", "/runs/{run_id}/upgrade", upgrade_run, ACT),
)
