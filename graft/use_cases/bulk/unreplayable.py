"""The search for the waiting runs that `graft retry --redo` takes, on a member that has a worker to replay them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing

from attrs import evolve

from graft.api.operations import DRY_RUN, Upgrade
from graft.api.protocol import Service
from graft.api.run_query import RunQuery
from graft.errors import Denied, ErrorCode, GraftError, RunConflict, UnknownRun
from graft.service.release_moves import MATCHES_HISTORY
from graft.use_cases.cluster.member_connections import open_member
from graft.use_cases.connections.location import Location


async def find_unreplayable(
    service: Service, location: Location, query: RunQuery, warn: Callable[[str], None]
) -> set[str]:
    """Return the ids of the unfinished runs that are going to park once they move to their app's current release."""
    async with aclosing(service.find(evolve(query, live=True))) as runs:
        unchecked = {run.run_id: run.app async for run in runs if not run.is_parked}
    unreplayable = set()

    async def replay(member: Service) -> None:
        for run_id in list(unchecked):
            try:
                view = await member.get(run_id, brief=True)
                await member.submit(Upgrade(run_id, view.plan, view.flow_base, data=DRY_RUN))
            except UnknownRun, Denied:
                pass
            except RunConflict as error:
                if error.code == ErrorCode.DRY_RUN_PASSED and not (error.hint or "").endswith(MATCHES_HISTORY):
                    continue
                if error.code == ErrorCode.CANNOT_REPLAY:
                    unreplayable.add(run_id)
            del unchecked[run_id]

    await replay(service)
    if not unchecked:
        return unreplayable
    current = {(app.name, app.current) for app in await service.apps() if app.name in unchecked.values()}
    with_workers = {worker.member for worker in await service.workers() if (worker.app, worker.release) in current}
    problem = "the current release has no worker"
    for member in (await service.topology())[1]:
        if unchecked and member.id in with_workers:
            try:
                async with open_member(location, member) as direct:
                    await replay(direct)
            except GraftError as error:
                problem = "; ".join(filter(None, (error.message, error.hint)))
    if unchecked:
        warn(f"waiting runs could not be replayed, and are left as they are: {problem}")
    return unreplayable
