"""The lists of a run's requests and of the runs that it has started, and the search for an alias."""

import pytest
from attrs import evolve

from graft.api.deployed_flows import package_flow
from graft.api.inspection import RequestQuery, StartedQuery
from graft.client import Client
from graft.use_cases.flows.loading import compile_flow
from tests.support.servers import open_services
from tests.support.web_api import as_user

pytestmark = pytest.mark.slow

FLOW = """\
from dataclasses import dataclass

import graft

@dataclass
class Address:
    street: str
    floor: int | None
    note: str = "none"

@graft.flow
async def parcel():
    await graft.signal("delivered")

@graft.flow
async def order(is_restarted: bool = False):
    if not is_restarted:
        for number in range(3):
            await graft.astart(parcel, id=f"parcel-{number}")
    await graft.signal("open")
    async for request in graft.requests("address", Address):
        if request.data.street == "restart":
            await request.reply()
            graft.restart(is_restarted=True)
        elif request.data.street == "nowhere":
            await request.reject("no such street")
        elif request.data.street == "end":
            return
        else:
            await request.reply(request.data.floor)

"""


@pytest.fixture
async def shop(api):
    (api.base / "web_exchanges.py").write_text(FLOW)
    request, _ = package_flow(compile_flow(f"{api.base / 'web_exchanges.py'}:order"), bundle=False)
    await api.service.deploy(evolve(request, source=""))
    return api


async def send(api, id, street, wait=30, run="r", **body):
    data = {"street": street, "floor": 2}
    response = await api.post(
        f"/runs/{run}/request", json={"name": "address", "id": id, "data": data, "wait": wait} | body
    )
    return response.status_code


async def read_pages(api, path):
    page = await api.read(path, limit=2)
    items = page["items"]
    while page["next_cursor"]:
        page = await api.read(path, limit=2, cursor=page["next_cursor"])
        items += page["items"]
    return items


async def outcomes(api):
    return [(request["id"], request["status"]) for request in await read_pages(api, "/runs/r/requests")]


async def test_requests_and_started_runs_are_listed_across_a_restart(shop):
    api = shop
    assert await send(api, "a", "x" * 5000, wait=0, start={"flow": "order"}) == 504
    assert await send(api, "b", "nowhere", wait=0) == 504
    assert await outcomes(api) == [("b", "pending"), ("a", "pending")]
    assert await api.read("/runs/r/reply", id="a") == {"status": "pending", "value": None}

    await api.post_ok("/runs/r/signal", name="open")
    assert await send(api, "c", 7) == 400
    assert await outcomes(api) == [("c", "invalid"), ("b", "rejected"), ("a", "replied")]
    calls = [entry["call"] for entry in (await api.read("/runs/r/calls", search="address"))["entries"]]
    received = [(call["request_id"], call["request_status"]) for call in calls if call["status"] == "succeeded"]
    assert received == [("a", "replied"), ("b", "rejected"), ("c", "invalid")]
    _, rejected, large = await read_pages(api, "/runs/r/requests")
    assert rejected["data"] == {"street": "nowhere", "floor": 2}
    assert rejected["note"].startswith("sent by")
    assert rejected["received_at"]
    assert (large["is_omitted"], large["data"]) == (True, None)
    assert (await api.read("/runs/r/requests", id="a"))["items"][0]["data"]["street"] == "x" * 5000
    assert await api.read("/runs/r/reply", id="b") == {"status": "rejected", "value": "no such street"}

    # A viewer sees that a request was answered, but not the reply.
    viewer = as_user("vic", "viewer")
    assert "no such street" not in (await api.get("/runs/r/requests", headers=viewer)).text
    assert (await api.get("/runs/r/requests", headers=viewer)).status_code == 200
    assert (await api.get("/runs/r/reply", params={"id": "b"}, headers=viewer)).status_code == 403

    (form,) = (await api.read("/runs/r/request-forms"))["items"]
    assert form["name"] == "address"
    fields = [(field["name"], field["kind"], field["required"]) for field in form["fields"]]
    assert fields == [("street", "string", True), ("floor", "int", False), ("note", "string", False)]

    await api.post_ok("/runs/parcel-1/signal", name="delivered")
    await api.engine.wait_end("parcel-1")
    started = await read_pages(api, "/runs/r/started")
    assert [run["run_id"] for run in started] == ["parcel-2", "parcel-1", "parcel-0"]
    assert started[1]["status"] == "succeeded"
    assert (await api.read("/runs/parcel-0/started"))["items"] == []

    async with open_services(api.engine) as address, Client(address) as client:
        for query in (RequestQuery("r", limit=2), StartedQuery("r", limit=1, below=4)):
            assert await client.inspect(query) == await api.service.inspect(query)

    assert await send(api, "d", "restart") == 200
    await api.post_ok("/runs/r/signal", name="open")
    assert await send(api, "e", "end") == 409
    assert (await outcomes(api))[:3] == [("e", "unanswered"), ("d", "replied"), ("c", "invalid")]
    page = await api.read("/runs/r/started")
    assert page["has_restarted"]
    assert [run["run_id"] for run in page["items"]] == ["parcel-2", "parcel-0"]
    for route in ("requests", "started", "request-forms"):
        assert (await api.get(f"/runs/r/{route}", params={"namespace": "other"})).status_code == 404
    assert (await api.get("/runs/r/requests", params={"cursor": "x"})).status_code == 400


async def test_a_search_finds_a_word_of_an_alias(shop):
    assert await send(shop, "a", "x", wait=0, run="@order-10482", start={"flow": "order"}) == 504
    (run,) = (await shop.read("/runs", search="10482"))["items"]
    assert run["alias"] == "order-10482"
