"""The list of an async run's steps: loops, pages, searches and failures."""

import shutil

import pytest

from graft.api.inspection import CallQuery, OutlineQuery
from graft.api.starts import Start
from graft.client import Client
from graft.engine.driver.state.values import Values
from graft.engine.driver.state.view import StateView
from graft.service.queries.inspection.call_index import CallIndex
from graft.use_cases.connections.shared_reads import SharedReads
from graft.use_cases.explanations.inspection.runs import run_detail
from graft.use_cases.flows.loading import compile_flow
from tests.support.servers import open_services
from tests.support.web_api import open_api
from tests.web.browser.samples import LONG_FLOWS


def at(mark):
    lines = LONG_FLOWS.read_text().splitlines()
    return f"long_flows.py:{next(number for number, line in enumerate(lines, 1) if line.endswith(f'# {mark}'))}"


async def start(api, name, **params):
    plan = compile_flow(f"{shutil.copy(LONG_FLOWS, api.base)}:{name}").plan
    await api.service.start_run(Start(plan, params, api.base, "r"))
    await api.engine.wait("r")


async def send(api, *numbers):
    for number in numbers:
        await api.post_ok("/runs/r/signal", name="number", data=number)
        await api.engine.wait("r")


def rows(page):
    """Return the path of each call, and the names and the length of each loop."""
    return [
        (*loop["names"], loop["end"] - loop["start"]) if (loop := entry["loop"]) else entry["call"]["path"]
        for entry in page["entries"]
    ]


async def test_a_loop_is_one_row_that_is_paged_and_searched(api):
    await start(api, "track", polls=30)
    page = await api.read("/runs/r/calls")
    assert rows(page) == ["reserve", ("poll", 30), "delivered"]
    assert (page["total"], page["failures"]) == (32, 1)
    assert page["counts"] == {"failed": 1, "succeeded": 30, "waiting": 1}
    assert [(call["reason"], call["line"]) for call in page["current"]] == [("signal: delivered", at("waits"))]

    last = await api.read("/runs/r/calls", limit=2)
    first = await api.read("/runs/r/calls", limit=2, before=last["earlier"])
    assert (rows(last), last["later"]) == ([("poll", 30), "delivered"], None)
    assert (rows(first), first["earlier"]) == (["reserve"], None)
    assert await api.read("/runs/r/calls", limit=2, after=first["later"]) == last

    loop = page["entries"][1]["loop"]
    paths = []
    after = 0
    while after is not None:
        inside = await api.read("/runs/r/calls", start=loop["start"], end=loop["end"], after=after, limit=7)
        paths += rows(inside)
        after = inside["later"]
    assert paths == ["poll", *(f"poll-{number}" for number in range(2, 31))]

    assert (loop["failures"], loop["has_continued"], page["has_continued"]) == (1, True, True)
    assert rows(await api.read("/runs/r/calls", step="poll-3")) == ["poll-3"]
    assert rows(await api.read("/runs/r/calls", step="absent")) == []
    assert rows(await api.read("/runs/r/calls", failed=True)) == ["poll-8"]
    assert rows(await api.read("/runs/r/calls", search="a-1042")) == ["reserve"]
    assert rows(await api.read("/runs/r/calls", search="POLL-3")) == ["poll-3", "poll-30"]
    async with open_services(api.engine) as address, Client(address) as client:
        assert await client.inspect(CallQuery("r", after=0)) == await api.service.inspect(CallQuery("r"))


@pytest.mark.release
async def test_sub_flows_after_a_restart(api):
    await start(api, "account")
    page = await api.read("/runs/r/calls")
    assert rows(page) == ["reserve@2", "sync@2", "sync-2@2"]
    assert (page["restarts"], page["failures"]) == (1, 1)
    waits = [(call["path"], call["line"]) for call in page["current"] if not call["is_deadline"]]
    assert waits == [("sync-2@2/synced", at("waits in a sub-flow"))]

    # The body of this loop branches, and the deadlines that it met are not steps.
    assert rows(await api.read("/runs/r/calls", path="sync@2")) == [("poll", "record", 27)]
    assert rows(await api.read("/runs/r/calls", failed=True)) == ["sync@2"]
    assert rows(await api.read("/runs/r/calls", failed=True, path="sync@2")) == ["sync@2/poll-8"]

    brief, full = [run_detail(await api.service.inspect(OutlineQuery("r", brief=b)), 0) for b in (True, False)]
    assert brief == full


@pytest.mark.release
async def test_the_list_follows_a_run_through_a_failure_and_a_retry(api):
    await start(api, "listen")
    assert rows(await api.read("/runs/r/calls")) == ["number"]
    await send(api, *range(5))
    [entry] = (await api.read("/runs/r/calls"))["entries"]
    assert [call["path"] for call in entry["loop"]["current"]] == ["number-6"]

    await send(api, 7)
    page = await api.read("/runs/r/calls", failed=True)
    assert (rows(page), page["current"]) == (["poll-6"], [])
    assert not page["has_continued"]
    assert not page["entries"][0]["call"]["has_continued"]

    await api.post_ok("/runs/r/retry", path="number-6")
    await api.engine.wait("r")
    page = await api.read("/runs/r/calls")
    assert (page["failures"], page["counts"]) == (0, {"succeeded": 10, "waiting": 1})


CATCHES = """
import graft

@graft.task
async def charge() -> None:
    raise ValueError("declined")

@graft.flow
async def pay() -> None:
    try:
        await charge()
    except ValueError:
        await graft.signal("number")
    await graft.signal("number")
    try:
        await charge()
    except ValueError:
        pass

@graft.flow
async def order() -> None:
    await pay()
"""


@pytest.mark.release
async def test_a_flow_has_continued_only_once_it_has_left_the_handler(api):
    async def has_continued(step):
        [entry] = (await api.read("/runs/r/calls", path="pay", step=step))["entries"]
        return entry["call"]["has_continued"], (await api.read("/runs/r/calls"))["has_continued"]

    (api.base / "catches.py").write_text(CATCHES)
    await api.service.start_run(Start(compile_flow(f"{api.base / 'catches.py'}:order").plan, {}, api.base, "r"))
    await api.engine.wait("r")
    assert await has_continued("charge") == (False, False)
    await send(api, 1)
    assert await has_continued("charge") == (True, True)
    await send(api, 2)
    assert await has_continued("charge-2") == (True, True)


@pytest.mark.release
async def test_an_indexed_run_is_opened_without_reading_its_finished_steps(api, monkeypatch):
    await start(api, "track", polls=100)
    await api.read("/runs/r/calls")
    ordinals = set()
    read_step = Values.step

    def record_read(values, run, scope, ordinal):
        ordinals.add(ordinal)
        return read_step(values, run, scope, ordinal)

    monkeypatch.setattr(Values, "step", record_read)
    for scan in ("steps_in", "steps_of", "history"):
        monkeypatch.setattr(StateView, scan, lambda *_: pytest.fail("it scanned the run"))
    for url in ("/runs/r/calls", "/runs/r/assessment", "/inbox"):
        await api.read(url)
    assert (await api.read("/runs/r"))["counts"]["succeeded"] == 100
    assert len(ordinals) < 10


@pytest.mark.release
async def test_the_readers_of_a_data_directory_share_an_index(tmp_path, monkeypatch):
    async with open_api(tmp_path) as api:
        await start(api, "track", polls=100)
        expected = await api.service.inspect(CallQuery("r"))
    reads = SharedReads(str(tmp_path / "data"))
    async with reads.open() as reader:
        assert await reader.inspect(CallQuery("r")) == expected

    monkeypatch.setattr(CallIndex, "read_entry", lambda *_: pytest.fail("it built another index"))
    async with reads.open() as reader:
        assert await reader.inspect(CallQuery("r")) == expected
        assert (await reader.summary("r")).waiting == "delivered: signal: delivered"


async def test_bad_requests(api):
    await api.run("[nodes.a]\nvalue = 1")
    for query, status, message in [
        ({}, 400, "this run is not an async flow"),
        ({"path": "a"}, 400, "step a is not an async flow"),
        ({"path": "b"}, 404, "has no step b"),
        ({"before": 1, "after": 1}, 400, "exclude each other"),
    ]:
        response = await api.get("/runs/r/calls", params=query)
        assert response.status_code == status
        assert message in response.text
