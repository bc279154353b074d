"""The order in which an app works through its queue, and what keeps its store from filling up."""

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

import graft
from graft.client import Start
from graft.errors import NoRoom, UsageError
from graft.plan.deployment import KEEP_ALL, RunRetention
from graft.service.maintenance.store_space import ValueUsage
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.support.waiting import until

app = graft.App("mail", retention={"age": timedelta(days=1)})
sent = []


@graft.task
async def send(to: str) -> str:
    sent.append(to)
    return to


@app.flow
async def job(to: str = "") -> str:
    return await send(to)


@app.flow(retention={"keep": 5})
async def campaign() -> str:
    return await job("all")


@app.flow(retention={})
async def invoice() -> str:
    return await graft.signal("paid")


@pytest.mark.release
async def test_an_urgent_run_and_a_small_tenant_pass_a_backlog(tmp_path):
    sent.clear()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        client = member.client
        await (await workers.start(member.connect())).leave(1)
        flow = (await client.deployment("job")).content
        starts = (Start(flow.plan, {"to": "bulk"}, flow.base, tenant="large") for _ in range(400))
        assert not [started async for started in client.start_many(starts) if started.error]
        small = await client.start_flow("job", {"to": "small"}, tenant="small")
        urgent = await client.start_flow("job", {"to": "urgent"}, tenant="large", priority=100)
        await workers.start(member.connect(), max_steps=1)
        for run_id in (small, urgent):
            assert sent.index(await result_of(client, run_id)) < 100


@pytest.mark.slow
def test_the_library_delays_each_kind_of_start():
    with app.testing():
        runs = [
            graft.start(job, delay="1h", priority=1, tenant=7),
            graft.start(job, alias="a", delay=datetime(2999, 1, 1, tzinfo=UTC)),
            graft.signal_with_start(invoice, "paid", "x", id="i", delay=3600),
        ]
        assert graft.run(campaign, delay=0.01) == "all"
        assert [run.status() for run in runs] == ["queued"] * 3


def test_the_retention_of_an_app_is_the_default_of_its_flows():
    policies = [flow.retention for flow in app._release_offer().flows]
    assert policies == [RunRetention(age_ms=86_400_000), RunRetention(keep=5), KEEP_ALL]


@pytest.mark.parametrize("retention", ["30d", {"days": 3}, {"keep": 0}, {"age": 30}, {"age": "0s"}, {"age": "soon"}])
def test_invalid_retention(retention):
    with pytest.raises(UsageError, match="`retention`"):
        graft.App("mail", retention=retention)


def fill_store(monkeypatch, percent):
    usage = ValueUsage.usage
    filled = {"used_bytes": percent << 20, "quota_bytes": 100 << 20}
    monkeypatch.setattr(ValueUsage, "usage", lambda values: replace(usage(values), **filled))


def warnings(caplog):
    return [record.message for record in caplog.records if record.name == "graft.app" and "store" in record.message]


async def test_the_log_warns_while_runs_are_still_accepted(tmp_path, monkeypatch, caplog):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        assert not warnings(caplog)
        fill_store(monkeypatch, 71)
        await until(lambda: warnings(caplog))
        assert await result_of(member.client, await member.client.start_flow("campaign")) == "all"
    (warning,) = warnings(caplog)
    assert warning.startswith("the store is filling up: 71")
    assert "App(retention=" in warning


async def test_a_release_registers_on_a_full_store(tmp_path, monkeypatch, caplog):
    fill_store(monkeypatch, 100)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        assert member.engine.host.engine.state.retentions["campaign"].keep == 5
        assert warnings(caplog)[0].startswith("the store is full")
        with pytest.raises(NoRoom):
            await member.client.start_flow("job")
