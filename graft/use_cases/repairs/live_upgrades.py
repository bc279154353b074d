"""Upgrades of one unfinished async run to a deployed version, for the HTTP API.

The check and the upgrade submit the same `Upgrade` as `graft upgrade`, so its rules and permissions apply to both.
"""

from __future__ import annotations

from typing import Literal

from attrs import evolve, frozen

from graft.api.operations import Resume, Upgrade
from graft.api.protocol import Service
from graft.api.runs import RunView
from graft.errors import RunConflict
from graft.plan.apps import split_app_base
from graft.plan.calls import is_async
from graft.service.release_moves import MATCHES_HISTORY
from graft.statuses import FINAL
from graft.use_cases.explanations.outline import has_async_flow
from graft.use_cases.repairs.planner import Planner, RepairPlan, carry_out, check_upgrade, read_version
from graft.use_cases.repairs.retries import describe_upgrade
from graft.use_cases.repairs.stale_steps import retry_warnings


@frozen
class UpgradeCheck:
    """The result of replaying a run with a deployed version.

    Attributes:
        version: The version that was checked. Pass it to the upgrade.
        release: For an app's run, the release of that version. Otherwise "".
        verdict: `refused` if the upgrade would be. `unchecked` if it is allowed, but no worker could replay the run.
        message: The reason for a verdict other than `replays`, such as the call at which the replay diverges.
        hint: More about a refusal, or "".
        changes: If only a sub-flow is async, the effect on the other steps, as `graft upgrade` prints it.
        changed_variables: The names of the environment variables that would differ from those that the run has had.
        generation: The run's. Pass it to the upgrade, which is a conflict if the run has moved on.
        digest: The name of this plan. Pass it to the upgrade, which is a conflict if it would do anything else.
        stale: A description of each stale node that stops the upgrade until `on_stale` is given.
        can_rerun_stale: False if only `keep` settles those.
    """

    version: int
    release: str
    verdict: Literal["replays", "unchecked", "refused"]
    message: str = ""
    hint: str = ""
    changes: tuple[str, ...] = ()
    changed_variables: tuple[str, ...] = ()
    generation: int = 0
    stale: tuple[str, ...] = ()
    can_rerun_stale: bool = True
    digest: str = ""


def is_upgradable(run: RunView) -> bool:
    """Return whether a run has an async flow that can still continue on other code."""
    return run.status not in (*FINAL, "cancelling") and has_async_flow(run.plan)


async def _plan(service: Service, run_id: str, version: int, reason: str, planner: Planner) -> RepairPlan:
    """Plan the move of a run to a version. Raises RunConflict if there is nothing to upgrade."""
    run = await service.get(run_id, brief=True, summarize=True)
    if run.status in FINAL:  # An upgrade would reopen it.
        hint = f"to run it again on another version, use `graft retry {run_id}`"
        raise RunConflict(f"run {run_id} has already finished: {run.status}", hint=hint)
    if not is_upgradable(run):
        problem = "is being cancelled" if run.status == "cancelling" else "has no async flow to replay"
        raise RunConflict(f"run {run_id} {problem}")
    if not is_async(run.plan.root):  # The files of every finished step are compared.
        run = await service.get(run_id)
    number, content = await read_version(service, run, version)
    if content is None:
        raise RunConflict(f"run {run_id} already uses that version")
    plan = await planner.plan(service, Upgrade(run_id, content.plan, content.base, (), reason), run=run)
    return evolve(plan, number=number)


async def check_live_upgrade(service: Service, run_id: str, version: int, planner: Planner) -> UpgradeCheck:
    """Replay a run with a version, the current one for 0, without changing the run."""
    plan = await _plan(service, run_id, version, "", planner)
    preview = plan.preview
    check = evolve(await _replay(service, plan), generation=plan.run.generation, digest=preview.digest)
    return evolve(check, stale=preview.stale, can_rerun_stale=preview.can_rerun_stale)


async def _replay(service: Service, plan: RepairPlan) -> UpgradeCheck:
    assert isinstance(plan.request, Upgrade)
    run = plan.run
    run_id = run.run_id
    _, release = split_app_base(plan.request.base) or ("", "")
    try:
        move = await check_upgrade(service, plan)
    except RunConflict as error:
        message = error.message.removeprefix(f"run {run_id} was not upgraded: ").removeprefix("flow: ")
        return UpgradeCheck(plan.number, release, "refused", message, error.hint or "")
    if release and not move.endswith(MATCHES_HISTORY):
        return UpgradeCheck(plan.number, release, "unchecked", move)
    if release or is_async(run.plan.root):
        return UpgradeCheck(plan.number, release, "replays")
    effects = describe_upgrade(run, plan.request, plan.stale)
    warnings = (f"warning: {text}" for text in retry_warnings(plan.stale.kept, run_id))
    return UpgradeCheck(plan.number, release, "replays", changes=(*effects, *warnings))


async def submit_live_upgrade(
    service: Service, run_id: str, version: int, reason: str, planner: Planner, digest: str = ""
) -> None:
    """Move a run to a version, after replaying it again. An interrupted run is resumed, and a paused one is not."""
    await carry_out(service, await _plan(service, run_id, version, reason, planner), digest)
    if (await service.summary(run_id)).is_interrupted:
        await service.submit(Resume(run_id))
