"""Server-sent events: resumption, sharing and limits."""

import json
from contextlib import asynccontextmanager

import pytest
import trio

from graft.api.operations import Approve, Reject, Retry
from graft.web import live
from graft.web.live import Coalescer, Update, Watchers
from tests.support.waiting import pause
from tests.support.web_api import open_api

FLOW = """
[nodes.first]
run = "echo one"
[nodes.gate]
needs = ["first"]
wait = "approval"
[nodes.last]
needs = ["gate"]
run = "seq 1500"
"""


@pytest.fixture
async def api(tmp_path):
    async with open_api(tmp_path, components=[Watchers(tick_seconds=0.01)]) as api:
        await api.run(FLOW)
        yield api


@asynccontextmanager
async def open_stream(api, path, last_id=""):
    """Yield a channel of (event, id, data), which closes when the response ends."""
    sender, receiver = trio.open_memory_channel(1000)
    scope = {"type": "http", "method": "GET", "path": f"/api/v1/runs/r/{path}", "query_string": b""}

    async def send(message):
        assert message.get("status", 200) == 200
        for block in message.get("body", b"").decode().split("\n\n"):
            fields = dict(line.split(": ", 1) for line in block.splitlines())
            if "event" in fields:
                await sender.send((fields["event"], fields.get("id"), json.loads(fields["data"])))

    async def serve():
        with sender:
            await api.app(scope | {"headers": [(b"last-event-id", last_id.encode())]}, trio.sleep_forever, send)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        yield receiver
        nursery.cancel_scope.cancel()


async def resume_after_first_message(api, path, key):
    async with open_stream(api, path) as messages:
        _, last_id, first = await messages.receive()
    async with open_stream(api, path, last_id) as messages:
        await api.service.submit(Approve("r", "gate"))
        *rest, end = [message async for message in messages]
    assert end[0] == "end"
    return first[key] + [entry for _, _, data in rest for entry in data[key]]


async def test_events_resume_without_gaps_or_duplicates(api):
    events = await resume_after_first_message(api, "events/stream", "items")
    assert [event["seq"] for event in events] == [event.seq for event in api.engine.events("r")]


async def test_logs_resume_without_gaps_or_duplicates(api):
    lines = await resume_after_first_message(api, "logs/stream", "lines")
    assert [line["text"] for line in lines] == ["one", *map(str, range(1, 1501))]


async def test_updates_continue_after_a_retry_and_stop_with_the_run(api):
    async with open_stream(api, "stream") as messages:
        _, last_id, update = await messages.receive()
    assert update["graph"] == await api.read("/runs/r/graph")
    operations = {"failed": Reject("r", "gate"), "waiting": Retry("r"), "succeeded": Approve("r", "gate")}
    async with open_stream(api, "stream", last_id) as messages:
        for status, operation in operations.items():
            await api.service.submit(operation)
            while update["run"]["status"] != status:
                _, event_id, update = await messages.receive()
                assert event_id != last_id
        await api.service.remove(["r"])
        assert [message async for message in messages] == []


async def test_the_number_of_streams_is_limited(api, monkeypatch):
    monkeypatch.setattr(live, "MAX_STREAMS", 1)
    for _ in range(2):
        async with open_stream(api, "stream") as messages:
            await messages.receive()
            assert (await api.get("/runs/r/stream")).status_code == 429


async def test_watchers_share_a_read_and_survive_the_loss_of_the_reader(autojump_clock):
    watchers, reads, results = Watchers(), [], []

    async def read():
        reads.append(trio.current_time())
        await pause(1)
        return Update(str(len(reads)), b"")

    async def watch():
        await pause(0.1)
        results.append((await watchers.share("key", 0, read)).cursor)

    async with trio.open_nursery() as nursery:
        for _ in range(50):
            nursery.start_soon(watch)
        with trio.move_on_after(0.5):
            await watchers.share("key", 0, read)
    assert results == ["2"] * 50
    assert (await watchers.share("key", trio.current_time(), read)).cursor == "3"  # a new stream sees earlier writes


async def test_coalesced_requests_never_get_a_result_from_before_they_arrived(autojump_clock):
    coalescer, results = Coalescer(), {}

    async def read():
        started_at = trio.current_time()
        await pause(1)
        return started_at

    async def request(arrival):
        await pause(arrival)
        results[arrival] = await coalescer.read("key", read)

    async with trio.open_nursery() as nursery:
        for i in range(50):
            nursery.start_soon(request, i / 20)
    assert all(started_at >= arrival for arrival, started_at in results.items())
    assert len(set(results.values())) == 2
