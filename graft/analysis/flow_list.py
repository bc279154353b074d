"""The flows that a location knows: those that are deployed, have schedules, or have run recently."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

from attrs import Factory, define

from graft.api.deployments import DeploymentSummary
from graft.api.protocol import RunReader
from graft.api.run_query import RunQuery
from graft.api.runs import RunSummary
from graft.api.schedules import ScheduleView
from graft.errors import TOO_OLD, Rejected, UnknownFlow

SCANNED_RUNS: Final = 1000  # the newest runs, in which flows without a deployment or a schedule are found
RECENT_RUNS: Final = 12  # per flow


@define
class KnownFlow:
    """A flow with its most recent runs, newest first."""

    name: str
    deployment: DeploymentSummary | None = None
    schedules: list[ScheduleView] = Factory(list)
    runs: list[RunSummary] = Factory(list)

    @property
    def next_at(self) -> int | None:
        return min((schedule.next_at for schedule in self.schedules if schedule.next_at), default=None)


async def known_flows(reader: RunReader, after: str, limit: int) -> list[KnownFlow]:
    """List up to `limit` flows whose names sort after `after`."""
    flows, runs = await _registered_flows(reader), await reader.list(SCANNED_RUNS)
    for run in runs:
        flows.setdefault(run.name, KnownFlow(run.name)).runs.append(run)
    page = [flows[name] for name in sorted(flows) if name > after][:limit]
    for flow in page:
        is_complete = len(runs) < SCANNED_RUNS or len(flow.runs) >= RECENT_RUNS
        flow.runs = flow.runs[:RECENT_RUNS] if is_complete else await _recent_runs(reader, flow.name)
    return page


async def known_flow(reader: RunReader, name: str) -> KnownFlow:
    """Return a flow, or raise UnknownFlow."""
    flow = (await _registered_flows(reader)).get(name, KnownFlow(name))
    flow.runs = await _recent_runs(reader, name)
    if not (flow.deployment or flow.schedules or flow.runs):
        raise UnknownFlow(f"there is no flow {name[:80]}")
    return flow


async def _registered_flows(reader: RunReader) -> dict[str, KnownFlow]:
    flows = {deployment.name: KnownFlow(deployment.name, deployment) for deployment in await _deployments(reader)}
    for schedule in await reader.schedules():
        flows.setdefault(schedule.flow, KnownFlow(schedule.flow)).schedules.append(schedule)
    return flows


async def _deployments(reader: RunReader) -> Sequence[DeploymentSummary]:
    try:
        return await reader.deployments()
    except Rejected as error:
        if error.reason != TOO_OLD:
            raise
        return ()


async def _recent_runs(reader: RunReader, name: str) -> list[RunSummary]:
    async with aclosing(reader.find(RunQuery(name=name), RECENT_RUNS)) as runs:
        return [run async for run in runs]
