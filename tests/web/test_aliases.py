"""Aliases over HTTP."""

import pytest
from attrs import evolve

from graft.api.access import Receipt
from graft.api.deployed_flows import package_flow
from graft.use_cases.flows.loading import compile_flow
from graft.web.live import EVENT_STREAM
from graft.web.routing import all_routes
from tests.support.waiting import until

GATE = "[nodes.go]\nwait = 'signal'\n"
COUNTER = """\
import graft

@graft.flow
async def counter():
    await graft.close_signal("closed")
    async for request in graft.requests("add", int):
        await request.reply(request.data + 1)
        return
"""


async def deploy(api, compiled):
    request, _ = package_flow(compiled, bundle=False)
    await api.service.deploy(evolve(request, source=""))


async def start(api, flow="f", **body):
    return (await api.post_ok(f"/flows/{flow}/runs", **body)).json()["run_id"]


async def test_successive_runs(api):
    await deploy(api, api.compile(GATE))
    first = await start(api, alias="cart")
    assert await start(api, alias="cart") == first
    for body in ({"alias": "cart", "run_id": "r"}, {"alias": ""}, {"alias": "@cart"}):
        response = await api.post("/flows/f/runs", json=body)
        assert (response.status_code, response.json()["errors"][0]["field"]) == (400, "alias")
    run = await api.read("/runs/@cart")
    assert (run["run_id"], run["alias"]) == (first, "cart")

    await api.post_ok("/runs/@cart/signal", name="go", data=1)
    await api.engine.wait_end(first)
    assert (await api.post("/runs/@cart/signal", json={"name": "go"})).status_code == 409
    await api.post_ok("/runs/@cart/signal", name="go", data=2, start={"flow": "f"})
    second = (await api.read("/runs/@cart"))["run_id"]
    await api.engine.wait_end(second)
    assert [api.engine.output(run_id, "go") for run_id in (first, second)] == [1, 2]

    third = await start(api, alias="cart")
    assert (await api.post_ok("/bulk/cancel", run_ids=["@cart"])).json()["succeeded"] == ["@cart"]
    await api.engine.wait_end(third)


async def test_every_read_of_a_run_takes_an_alias(api):
    await deploy(api, api.compile("nodes.a.value = 1"))
    run_id = await start(api, alias="cart")
    await api.engine.wait_end(run_id)
    reads = [route for route in all_routes() if route.method == "GET" and "{run_id}" in route.path]
    paths = [route.path for route in reads if route.media_type != EVENT_STREAM or route.name == "stream_chunks"]
    assert len(paths) > 10
    for path in paths:
        by_id, by_alias, unknown = [await api.get(path.replace("{run_id}", run)) for run in (run_id, "@cart", "@other")]
        assert by_alias.status_code == by_id.status_code, path
        assert "@cart" not in by_alias.text, path
        assert unknown.status_code == 404 or by_id.status_code == unknown.status_code == 400, path


async def test_an_interrupted_approval_is_not_repeated_for_the_next_run(api, monkeypatch):
    await deploy(api, api.compile("[nodes.ask]\nwait = 'approval'\n"))
    save = api.engine.receipts.save

    async def lose_response(key, receipt, **options):
        return Receipt("", "") if receipt.response else await save(key, receipt, **options)

    monkeypatch.setattr(api.engine.receipts, "save", lose_response)
    statuses = []
    for _ in range(2):
        run_id = await start(api, alias="cart")
        response = await api.post("/runs/@cart/approve", json={"path": "ask"}, headers={"Idempotency-Key": "k"})
        statuses.append(response.status_code)
        if response.is_success:
            await api.engine.wait_end(run_id)
    assert (statuses, response.json()["code"]) == ([204, 409], "outcome_unknown")


@pytest.mark.release
async def test_a_failed_run_blocks_its_alias(api):
    (api.base / "web_failure.py").write_text(COUNTER.replace("return", "raise ValueError"))
    await deploy(api, compile_flow(str(api.base / "web_failure.py")))
    reply = await api.post_ok("/runs/@c/request", name="add", data=1, start={"flow": "counter"})
    await api.engine.wait_end(reply.json()["run_id"])
    response = await api.post("/flows/counter/runs", json={"alias": "c"})
    assert (response.status_code, response.json()["code"]) == (409, "alias_failed")


@pytest.mark.slow
async def test_requests_and_a_closed_signal(api, monkeypatch):
    monkeypatch.setattr("graft.web.routes.operations.CLOSED_SECONDS", 0.01)
    (api.base / "web_counter.py").write_text(COUNTER)
    await deploy(api, compile_flow(str(api.base / "web_counter.py")))
    flow = {"flow": "counter"}
    first = await start(api, "counter", alias="c")
    await until(lambda: api.engine.summary(first).waiting)
    for body in ({}, {"start": flow}):
        response = await api.post("/runs/@c/signal", json={"name": "closed", **body})
        assert (response.status_code, response.json()["code"]) == (409, "signal_closed")

    async def add(number, **body):
        reply = (await api.post_ok("/runs/@c/request", name="add", data=number, id=f"q{number}", **body)).json()
        await api.engine.wait_end(reply["run_id"])
        return reply["run_id"], reply["value"]

    assert await add(1) == (first, 2)
    second, value = await add(5, start=flow)
    assert (second != first, value) == (True, 6)
    assert [await add(1), await add(1, start=flow)] == [(first, 2)] * 2
