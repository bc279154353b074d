"""The HTTP API on a cluster that loses its leader, and then its quorum."""

import pytest

from graft_dsl import compile_text
from tests.support.waiting import until
from tests.support.web_cluster import web_cluster

FLOW = "graft = 1\nname = 'f'\nschedules = [{ cron = '0 0 1 1 *' }]\nnodes.a.wait = 'approval'\n"


@pytest.fixture
def cluster(tmp_path):
    with web_cluster(tmp_path) as cluster:
        yield cluster


@pytest.mark.release
async def test_idempotency_keys_and_backfills_survive_the_leader(cluster):
    async def backfill(member):
        async with cluster.api(member) as api:
            body = {"start": "2020-01-01", "end": "2021-01-01"}
            response = await api.post("/schedules/f/backfill", json=body, headers={"Idempotency-Key": "k"})
            return response.status_code != 503 and response.raise_for_status().json()

    async def without_quorum():
        response = await api.get("/cluster")
        return response.is_success and not response.json()["status"]["has_quorum"]

    flow, leader = compile_text(FLOW), await cluster.leader()
    async with cluster.client() as client:
        await client.set_schedules(flow.plan, flow.schedules)
    result = await backfill(leader)
    first, second = result["started"]
    cluster.kill(leader)
    survivor, other = cluster.processes
    assert await until(lambda: backfill(survivor)) == result
    async with cluster.client() as client:
        assert (await client.summary(second)).status == "queued"
        await client.approve(first, "a")
        assert [item.run_id for item in await until(client.inbox)] == [second]
    cluster.kill(other)
    async with cluster.api(survivor) as api:
        await until(without_quorum)
