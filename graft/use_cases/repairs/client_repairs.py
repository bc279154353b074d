"""The repairs of `Client`, which are checked as those of the command line are.

A caller of an app must not import the engine or the worker, so the check is loaded only for a run that needs it.
"""

from __future__ import annotations

from contextlib import suppress

from attrs import evolve

from graft.api.operations import Redo, Repair, Resume, Retry
from graft.api.protocol import Service, run_id_of
from graft.api.repairs import OnStale, RepairPreview, StaleCheck, has_local_files, may_be_stale
from graft.api.runs import RunView
from graft.api.validation import check_generation
from graft.errors import Denied, UnknownRun
from graft.plan.calls import is_async


async def preview(service: Service, request: Repair, policy: OnStale | None) -> RepairPreview:
    from graft.use_cases.repairs.planner import Planner

    request = evolve(request, run_id=await run_id_of(service, request.run_id))
    return (await Planner(StaleCheck(policy)).plan(service, request)).preview


async def repair(service: Service, request: Repair, policy: OnStale | None, digest: str, generation: int = 0) -> None:
    request = evolve(request, run_id=await run_id_of(service, request.run_id))
    run = await service.get(request.run_id, brief=True)
    check_generation(run.run_id, run.generation, generation)
    if not (digest or _needs_plan(request, run)):
        return await service.submit(request)
    from graft.use_cases.repairs.planner import Planner, carry_out

    plan = await Planner(StaleCheck(policy)).plan(service, request)
    check_generation(run.run_id, plan.run.generation, generation)
    await carry_out(service, plan, digest)


def _needs_plan(request: Repair, run: RunView) -> bool:
    """Return whether the repair may find stale steps."""
    if isinstance(request, Resume):
        return has_local_files(run)
    if isinstance(request, Redo) or request.path == "":  # `submit` explains an empty path.
        return False
    if isinstance(request, Retry):
        return may_be_stale(run)
    return bool(request.base or run.flow_base) and not run.app and (may_be_stale(run) or not is_async(run.plan.root))


async def check_outputs(service: Service, run_id: str, policy: OnStale | None) -> None:
    """Raise RunConflict if another run has overwritten an output of a run that is about to be approved."""
    with suppress(Denied, UnknownRun):  # The caller may only be allowed to answer.
        run = await service.get(await run_id_of(service, run_id), brief=True)
        if has_local_files(run):
            from graft.use_cases.repairs.stale_steps import check_approval

            await check_approval(service, run.run_id, policy)
