"""pydantic-ai's conformance suite for durable engines, on a member that is killed before each recovery."""

from itertools import count

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from graft import flow, task
from graft.pydantic_ai import GraftDurability
from tests.pydantic_ai.sites import crash, local, probe, steady_clock  # noqa: F401

# ruff: noqa: F811

DurableEngineSuite.pytestmark = []  # pytest-trio runs the tests, and anyio's plugin would compete for them


@task
def halt():
    raise RuntimeError("only a failed run can be retried")


@flow
async def converse(prompt: str):
    try:
        probe.values["output"] = (await probe.values["agent"].run(prompt)).output
    except Exception as error:
        probe.values["output"] = error
    await halt()


class Engine:
    """A recovery is a retry, which replays the history in a new coroutine: all of it, or up to a step."""

    name = "Graft"

    def __init__(self, site):
        self.site = site
        self._run_ids = map("r{}".format, count())

    def durability(self):
        return GraftDurability()

    async def run(self, agent, prompt):
        probe.values["agent"] = agent
        return await self._record(await self.site.start(converse, next(self._run_ids), prompt=prompt))

    async def recover(self, run, *, after=None):
        await crash(self.site)
        await self.site.runs.retry(run.id, None if after is None else run.units[after])
        return await self._record(run.id)

    async def _record(self, run_id):
        error = (await self.site.end(run_id)).error
        assert "only a failed run" in error.title, error
        steps = [step for step in self.site.steps(run_id).values() if step.kind == "python"]
        statuses = {step.path: step.status for step in steps if step.path not in ("flow", "halt")}
        units, failed = ([path for path in statuses if statuses[path] == status] for status in ("succeeded", "failed"))
        assert units
        return EngineRun(run_id, probe.values.pop("output"), units, failed=failed)


class TestGraft(DurableEngineSuite):
    @pytest.fixture
    def engine(self, local):
        return Engine(local)
