"""Namespace quotas, for each way that a run starts."""

from contextlib import asynccontextmanager, suppress

import pytest
import trio

from graft.api.deployments import Deploy
from graft.api.operations import Cancel, Retry, Upgrade
from graft.api.starts import Start
from graft.errors import RunConflict
from graft.member.embedded.engine import open_embedded
from graft.security.roles import ROLES
from graft.service.local import LocalService
from graft_dsl import compile_text
from tests.support.waiting import until

WAIT = "[nodes.a]\nwait = 'approval'\n"


def flow(base, text, name="f"):
    return compile_text(f"graft = 1\nname = '{name}'\n{text}", filename="f.toml", base=base)


@asynccontextmanager
async def limited(base, runs=0, size=0):
    async with open_embedded(base / "data") as engine:
        engine.quotas.configured = {"team": (runs, size)}
        await until(lambda: engine.host.engine.state.quotas)
        other = LocalService(engine)
        yield engine, other.for_caller("ann", ROLES, "team"), other


async def test_concurrent_starts_and_reopened_runs_stay_within_the_quota(tmp_path):
    plan, started = flow(tmp_path, WAIT).plan, []
    async with limited(tmp_path, runs=2) as (engine, team, other):

        async def start(run_id=None):
            with suppress(RunConflict):
                started.append(await team.start_run(Start(plan, base=tmp_path, run_id=run_id)))

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(start)
                nursery.start_soon(other.start_run, Start(plan, base=tmp_path))
        assert (len(started), (await team.quota()).active_runs, (await other.quota()).active_runs) == (2, 2, 10)
        await start(first := started[0])
        await team.submit(Cancel(first))
        await engine.wait_end(f"team^{first}")
        await start("next")
        assert started[2:] == [first, "next"]
        for operation in (Retry(first), Upgrade(first, flow(tmp_path, "[nodes.a]\nvalue = 1").plan, str(tmp_path))):
            with pytest.raises(RunConflict, match="quota of active runs"):
                await team.submit(operation)
        engine.quotas.configured = {}
        await until(lambda: not engine.host.engine.state.quotas)
        await team.submit(Retry(first))


async def test_a_schedule_is_skipped_until_there_is_capacity(tmp_path):
    scheduled = flow(tmp_path, "[[schedules]]\nevery = '1s'\n" + WAIT)
    async with limited(tmp_path, runs=1) as (engine, team, _):
        (name,) = await team.set_schedules(scheduled.plan, scheduled.schedules, base=tmp_path)
        run_id = await team.trigger_schedule(name)
        with pytest.raises(RunConflict, match="quota"):
            await team.backfill_schedule(name, [60_000])
        engine.host.start_schedules()
        (schedule,) = engine.host.engine.state.schedules.values()
        await until(lambda: any("quota" in firing.why for firing in schedule.past))
        await team.submit(Cancel(run_id))
        await until(lambda: any(firing.run_id for firing in schedule.past))
        assert [run.started_by for run in await team.list()] == [f"schedule:{name}", "ann"]


async def test_a_trigger_waits_until_there_is_capacity(tmp_path):
    async with limited(tmp_path, runs=1) as (engine, team, _):
        for name in "gh":
            follower = flow(tmp_path, "[[triggers]]\nflow = 'f'\n" + WAIT, name)
            await team.deploy(Deploy(follower.plan, str(tmp_path), triggers=follower.triggers))
        await team.start_run(Start(flow(tmp_path, "[nodes.a]\nvalue = 1").plan, base=tmp_path))
        engine.host.start_schedules()
        state = engine.host.engine.state
        await until(lambda: any("quota" in trigger.problem for trigger in state.triggers.values()))
        (first,) = await team.live()
        assert first.started_by.startswith(f"trigger:{first.name}:")
        await team.submit(Cancel(first.run_id))
        await until(lambda: not state.completions)
        assert {run.name for run in await team.list()} == set("fgh")


async def test_files_count_until_their_run_is_removed(tmp_path):
    text = "[nodes.a]\nrun = 'head -c 300000 /dev/zero | tee x > y'\nartifacts = ['x', 'y']"
    start = Start(flow(tmp_path, text).plan, base=tmp_path)
    async with limited(tmp_path, size=200_000) as (engine, team, other):
        run_id, quota = await team.start_run(start), engine.host.engine.state.quotas["team"]
        await until(lambda: quota.is_full)
        assert 300_000 < (await team.quota()).stored_bytes < 310_000
        assert (await other.quota()).stored_bytes == 0
        with pytest.raises(RunConflict, match="storage quota"):
            await team.start_run(start)
        with pytest.raises(RunConflict, match="storage quota"):
            await team.deploy(Deploy(start.plan, str(tmp_path)))
        await other.start_run(start)
        await team.remove([run_id])
        await until(lambda: not quota.is_full)
        await team.start_run(start)
