"""The repairs of `Client`, which are checked as those of the command line are.

A caller of an app must not import the engine or the worker, so the check is loaded only for a run that needs it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from attrs import evolve

from graft.api.operations import Resume, Retry, Upgrade
from graft.api.protocol import Service, run_id_of
from graft.api.repairs import OnStale, StaleCheck, has_local_files, may_be_stale
from graft.api.validation import check_generation, check_upgrade_base
from graft.errors import Denied, UnknownRun
from graft.plan.calls import is_async
from graft.statuses import FINAL


async def retry(service: Service, request: Retry, policy: OnStale | None) -> None:
    request = evolve(request, run_id=await run_id_of(service, request.run_id))
    run = await service.get(request.run_id, brief=True)
    check_generation(run.run_id, run.generation, request.generation)
    if may_be_stale(run) and request.path != "":  # `submit` explains an empty path.
        from graft.use_cases.repairs.retry_preview import read_for_retry
        from graft.use_cases.repairs.stale_steps import stale_in_retry
        from graft.use_cases.repairs.submission import submit_retry

        run = await read_for_retry(service, run.run_id, request.path)
        stale = await stale_in_retry(service, run, request.path, StaleCheck(policy), request.stale)
        if stale.rerun or stale.unsettled or run.status in FINAL:
            return await submit_retry(service, request, stale)
    await service.submit(request)


async def resume(service: Service, run_id: str, policy: OnStale | None) -> None:
    run = await service.get(await run_id_of(service, run_id), brief=True)
    if not has_local_files(run):
        return await service.submit(Resume(run.run_id))
    from graft.use_cases.repairs.submission import resume_run

    await resume_run(service, run.run_id, StaleCheck(policy))


async def upgrade(service: Service, request: Upgrade, policy: OnStale | None, generation: int) -> None:
    run = await service.get(await run_id_of(service, request.run_id), brief=True)
    check_generation(run.run_id, run.generation, generation)
    check_upgrade_base(run.run_id, run.flow_base, request.base)
    base = request.base or run.flow_base
    if base and not run.app and request.path != "" and (may_be_stale(run) or not is_async(run.plan.root)):
        from graft.use_cases.flows.deployments import flow_directory
        from graft.use_cases.repairs.stale_steps import stale_in_upgrade

        run = await service.get(run.run_id)
        nodes = list(request.data or ())
        with TemporaryDirectory(prefix="graft-") as scratch:
            directory = await flow_directory(service, base, Path(scratch))
            # A directory that only the server has cannot be compared.
            stale = await stale_in_upgrade(
                service,
                run,
                request.plan,
                directory if directory.is_dir() else None,
                request.keep,
                StaleCheck(policy),
                path=request.path,
                nodes=nodes,
                steps=request.stale,
            )
        stale.check(run.run_id)
        check_generation(run.run_id, (await service.summary(run.run_id)).generation, run.generation)
        steps = [*request.stale, *(change.step for change in stale.items)]
        request = evolve(request, data=[*nodes, *stale.reasons], stale=steps)
    await service.submit(request)


async def check_outputs(service: Service, run_id: str, policy: OnStale | None) -> None:
    """Raise RunConflict if another run has overwritten an output of a run that is about to be approved."""
    with suppress(Denied, UnknownRun):  # The caller may only be allowed to answer.
        run = await service.get(await run_id_of(service, run_id), brief=True)
        if has_local_files(run):
            from graft.use_cases.repairs.stale_steps import check_approval

            await check_approval(service, run.run_id, policy)
