"""The redo of a run that waits on disk, where it has none of the indexes that a rewind needs."""

import graft
from graft.api.operations import Redo
from graft.api.starts import Start
from graft.engine.commands import ShelveRuns
from tests.apps.attached import open_standalone, open_workers, result_of
from tests.support.waiting import until

app = graft.App("shop")
prices = []


@graft.task(effect="pure")
def price():
    return prices.pop()


@app.flow
async def order():
    cents = await price()
    await graft.signal("paid")
    return cents


async def test_a_shelved_run_is_previewed_and_redone(tmp_path):
    prices[:] = [799, -1]
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        client = member.client
        host = member.engine.host
        await workers.start(member.connect(), release="r1")
        flow = (await client.deployment("order")).content
        await client.start_run(Start(flow.plan, {}, flow.base, "r"))
        await until(lambda: member.engine.summary("r").waiting)
        await host.submitter.request(ShelveRuns((host.view.run_no("r"),), **host.stamp()))
        await workers.start(member.connect(), release="r2")
        assert host.view.run_by_id("r").shelved

        assert {"price", "paid"} == set((await client.preview(Redo("r", "r1"))).rerun)
        await client.redo("r", "r1")
        await client.signal("r", "paid")
        assert await result_of(client, "r") == 799
