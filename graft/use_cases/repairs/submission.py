"""The submission of a planned retry or resume, for every front end."""

from attrs import evolve

from graft.api.deployments import Deploy
from graft.api.operations import Resume, Retry, Upgrade
from graft.api.protocol import Service
from graft.api.repairs import StaleCheck
from graft.api.validation import check_generation
from graft.statuses import FINAL, MANUAL
from graft.use_cases.repairs.parked import parked_steps
from graft.use_cases.repairs.retry_preview import check_retry, read_for_retry
from graft.use_cases.repairs.stale_steps import StaleSteps, stale_in_resume


async def submit_retry(service: Service, retry: Retry, stale: StaleSteps, version: Deploy | None = None) -> None:
    """Carry out the plan `stale`, on `version` or else on the run's own version. An interrupted run is resumed."""
    run_id = retry.run_id
    path = retry.path
    summary = await service.summary(run_id)
    retry = evolve(retry, generation=retry.generation or stale.effect.generation)
    check_generation(run_id, summary.generation, retry.generation)
    stale.check(run_id)
    items = [*retry.stale, *(change.step for change in stale.items)]

    upgrade = None
    if version is not None:
        upgrade = Upgrade(run_id, version.plan, version.base, (), retry.reason, list(stale.reasons))
    if summary.status in FINAL:
        # An upgrade reopens a finished run by itself.
        operation = retry if upgrade is None else evolve(upgrade, path=path, force=retry.force)
        await service.submit(evolve(operation, stale=items))
        return

    if upgrade is not None:
        await service.submit(upgrade)
    elif stale.rerun:
        await _restart(service, run_id, stale, retry.reason)
    is_upgraded = upgrade is not None or bool(stale.rerun)
    if is_upgraded:  # That has begun a generation, so the caller's is out of date.
        summary = await service.summary(run_id)
        retry = evolve(retry, generation=0)
    if summary.status not in FINAL and summary.paused not in ("", MANUAL):
        if not is_upgraded:  # resume it only if there is something to retry
            check_retry(await read_for_retry(service, run_id, path), path)
        await service.submit(Resume(run_id))
    if is_upgraded:  # the upgrade has restarted the parked steps of changed nodes
        parked = parked_steps(await service.get(run_id, around=path or "", summarize=True))
        if not any(path in (None, step.path) for step in parked):
            return
    await service.submit(retry)


async def settle_resume(service: Service, run_id: str, stale: StaleSteps) -> None:
    """Carry out the plan `stale` for a run that the caller resumes next. Raises RunConflict if it has to stop."""
    stale.check(run_id)
    if stale.rerun:
        check_generation(run_id, (await service.summary(run_id)).generation, stale.effect.generation)
        await _restart(service, run_id, stale, "")


async def resume_run(service: Service, run_id: str, check: StaleCheck) -> None:
    """Continue an interrupted or paused run, after the check for stale steps."""
    if (await service.summary(run_id)).paused:
        await settle_resume(service, run_id, await stale_in_resume(service, run_id, check))
        if not (await service.summary(run_id)).paused:  # `graft ui` resumes a run after any operation.
            return
    await service.submit(Resume(run_id))


async def _restart(service: Service, run_id: str, stale: StaleSteps, reason: str) -> None:
    """Reset the stale nodes of an unfinished run, which takes an upgrade to its own plan."""
    plan = (await service.get(run_id, brief=True)).plan
    await service.submit(Upgrade(run_id, plan, "", (), reason, list(stale.reasons)))
