"""Features for services with many customers: the rate of each key, and the tenant of a run."""

import json

import pytest

import graft
from graft.errors import UsageError
from tests.apps.attached import open_standalone, open_workers

app = graft.App("customers")
PER_CUSTOMER = {"key": graft.expression("params.customer"), "rate": "1/h"}
started = []


@app.task(concurrency=PER_CUSTOMER)
async def sync(customer: str) -> None:
    started.append(customer)


@app.flow(concurrency=PER_CUSTOMER)
async def report(customer: str) -> None:
    await graft.step("note", lambda: started.append(customer))
    await graft.sleep("1d")


@app.flow(concurrency=PER_CUSTOMER)
async def export(customer: str) -> None:
    await graft.step("note", lambda: started.append(customer))


@app.flow
async def calls_flow(customer: str) -> None:
    await export(customer)


@pytest.mark.parametrize("flow", [sync, report, calls_flow], ids=lambda flow: flow.function.__name__)
def test_each_customer_has_its_own_rate(flow):
    started.clear()
    with app.testing():
        for customer in ("acme", "acme", "acme", "globex"):
            flow.enqueue(customer)
        app.advance("59m")
        assert sorted(started) == ["acme", "globex"]
        app.advance("2m")
        assert started[2:] == ["acme"]


def test_an_eager_test_skips_the_interval():
    started.clear()
    with app.testing(eager=True):
        sync.enqueue("acme")
        sync.enqueue("acme")
        assert started == ["acme", "acme"]


async def test_the_client_lists_and_cancels_the_runs_of_a_tenant(tmp_path):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        client = member.client
        await workers.start(member.connect())
        for run_id, tenant in {"a": 7, "b": "7", "c": "acme", "d": None}.items():
            await client.start_flow("report", {"customer": "x"}, run_id=run_id, tenant=tenant)
        assert [(run.run_id, run.tenant) for run in await client.list(tenant=7)] == [("b", "7"), ("a", "7")]
        [key] = await client.resources()
        assert (key.limit, key.rate, key.waiting) == (None, "1/h", 3)
        with pytest.raises(UsageError, match="tenant"):
            await client.cancel_tenant("")
        assert await client.cancel_tenant(7) == 2
        assert [run.run_id for run in await client.list() if run.status == "queued"] == ["d", "c"]


@pytest.mark.slow
@pytest.mark.release
def test_commands_show_select_and_cancel_by_tenant(project):
    project.python("""
        import graft
        app = graft.App("site")

        @app.flow(concurrency={"rate": "1/h"})
        async def wait():
            await graft.sleep("1d")

        for id, tenant in {"a": "globex", "b": "acme", "c": "acme", "d": None}.items():
            wait.using(id=id, tenant=tenant).enqueue()
    """)
    assert "tenant acme" in project.graft("show", "b")[1]
    explanation = project.graft("explain", "b")[1]
    assert "no worker of the app site" in explanation
    assert "second in line" in explanation
    assert "no worker of the app site" in project.graft("inbox")[1]
    assert "4 steps without a worker" in "".join(project.graft("status")[1:])
    assert "globex" in project.graft("runs")[1]
    assert "2 of 2 runs" in "".join(project.graft("cancel", "--tenant", "acme", "--yes")[1:])
    runs = map(json.loads, project.graft("runs", "--where", "status == 'cancelled'", "--json")[1].splitlines())
    assert [(run["run"], run["tenant"]) for run in runs] == [("c", "acme"), ("b", "acme")]
