"""The example transport that carries messages."""

import runpy
from pathlib import Path

import pytest
import trio
from websockets.sync.client import connect

from graft import Factory
from graft.config import load
from graft.testing import TransportContract
from graft.transport.custom import use_transport
from tests.chaos.fleet import free_port
from tests.member.server.harness import Field, lazy_hosts  # noqa: F401

EXAMPLE = Path(__file__).parents[3] / "examples" / "websocket-transport" / "graft_websocket.py"
open_websockets = runpy.run_path(str(EXAMPLE))["open_transport"]


@pytest.fixture
def open_transport():
    return lambda: open_websockets(load(flags={"transport.connect_timeout": 300}, host_name="h").settings)


@pytest.fixture
def address():
    return f"127.0.0.1:{free_port()}"


class TestWebSockets(TransportContract):
    pass


async def test_another_library_connects_after_silent_and_invalid_clients(open_transport):
    port = free_port()

    def send_messages():
        with connect(f"ws://127.0.0.1:{port}", proxy=None, open_timeout=None) as client:
            client.ping().wait()
            for message in (b"abc", b"", [b"d", b"e"]):
                client.send(message)

    async with (
        open_transport() as transport,
        await transport.listen(f"127.0.0.1:{port}") as listener,
        await trio.open_tcp_stream("127.0.0.1", port),
        await trio.open_tcp_stream("127.0.0.1", port) as invalid,
        trio.open_nursery() as nursery,
    ):
        await invalid.send_all(b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n")
        assert await invalid.receive_some() == b""
        nursery.start_soon(trio.to_thread.run_sync, send_messages)
        async with await listener.accept() as stream:
            assert await stream.receive_some(1) == b"a"
            assert b"".join([chunk async for chunk in stream]) == b"bcde"


@pytest.mark.slow
async def test_cluster_forms(tmp_path, open_transport):
    field = Field(tmp_path, ["a", "b"])
    options = {"engine.lease": "60s", "engine.election_timeout": "3s"}

    async def run(member, founders, *, task_status):
        async with Factory(field.settings(member, founders, **options), transport=open_websockets).open():
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        await nursery.start(run, "a", ["a"])
        await nursery.start(run, "b", [])
        async with open_transport() as transport, use_transport(transport), field.client("b") as client:
            assert [member.id for member in await client.members()] == ["a", "b"]
        nursery.cancel_scope.cancel()
