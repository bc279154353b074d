"""The peer transport contract, run against gRPC (with and without TLS) and memory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import Factory, define
from msgspec.structs import replace

from graft.raft.messages import Heartbeat, InstallSnapshot, TimeoutNow
from graft.raft.records import Configuration, SnapshotMeta
from graft.security.certs import generate_dev_certificates
from graft.transport.rpc_endpoint import RpcReply, RpcRequest
from tests.chaos.fleet import free_port
from tests.support.memory_network import MemoryNetwork
from tests.support.messages import KINDS, example
from tests.support.network import make_node, serving
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import pause, until

QUEUE = 1024  # outgoing queue capacity per member


@define
class Stand:
    """Members "a" and "b". `leave` and `come_back` act on "b"; `hold` blocks the sends of "a"."""

    send: dict[str, Callable[[Any], None]]
    received: dict[str, list[Any]] = Factory(dict)
    hold: Callable[[], None] = lambda: None
    release: Callable[[], None] = lambda: None
    leave: Callable[[], Any] = lambda: None
    come_back: Callable[[], Any] = lambda: None

    async def wait(self, member: str, count: int) -> list[Any]:
        await until(lambda: len(self.received[member]) >= count)
        return self.received[member]


@asynccontextmanager
async def memory(directory: Path) -> AsyncIterator[Stand]:
    network = MemoryNetwork()
    received: dict[str, list[Any]] = {"a": [], "b": []}
    for id in received:
        network.join(id, received[id].append)
    stand = Stand({id: network.transport(id).send for id in received}, received)
    stand.hold, stand.release = lambda: network.hold("b"), network.heal

    async def leave() -> None:
        network.leave("b")

    async def come_back() -> None:
        network.join("b", received["b"].append)

    stand.leave, stand.come_back = leave, come_back
    yield stand


@asynccontextmanager
async def grpc(directory: Path, secure: bool = False) -> AsyncIterator[Stand]:
    certificates = generate_dev_certificates(directory, "demo", ["a", "b"]) if secure else None
    async with trio.open_nursery() as nursery, serving(make_node("a", certificates), certificates) as a:
        b, stop, stopped = make_node("b", certificates), trio.Event(), trio.Event()

        async def run(port: int, *, task_status: trio.TaskStatus[None]) -> None:
            nonlocal stop, stopped
            stop, stopped = trio.Event(), trio.Event()
            async with serving(b, certificates, port=port):
                task_status.started()
                await stop.wait()
            stopped.set()

        async def come_back() -> None:
            await nursery.start(run, int(b.address.rpartition(":")[2] or free_port()))
            a.hub.set_address("b", b.address)
            b.hub.set_address("a", a.address)
            await until(lambda: a.is_connected("b") and b.is_connected("a"))

        async def leave() -> None:
            stop.set()
            await stopped.wait()
            await until(lambda: not a.is_connected("b"))

        await come_back()

        def stream() -> Any:
            return a.hub._peers["b"].lanes["Exchange"].stream

        def release() -> None:
            stream().protocol.connection.write_ready.set()
            stream()._wake()

        yield Stand(
            {"a": a.hub.send, "b": b.hub.send},
            {"a": a.received, "b": b.received},
            hold=lambda: stream().protocol.connection.write_ready.clear(),  # simulate a full socket buffer
            release=release,
            leave=leave,
            come_back=come_back,
        )
        stop.set()


def tls(directory: Path) -> AbstractAsyncContextManager[Stand]:
    return grpc(directory, secure=True)


@pytest.fixture(params=[memory, grpc, tls], ids=["memory", "grpc", "tls"])
async def stand(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Stand]:
    async with request.param(tmp_path) as opened:
        yield opened


def numbered(n: int, source: str = "a", target: str = "b") -> Heartbeat:
    return Heartbeat(source, target, 1, 2, n, n)


async def test_every_message_kind_is_delivered(stand: Stand) -> None:
    for kind in KINDS:
        message = replace(example(kind), source="a", target="b")
        stand.send["a"](message)
        await until(lambda message=message: message in stand.received["b"])
    assert len(stand.received["b"]) == len(KINDS)
    assert stand.received["a"] == []


async def test_messages_arrive_in_order_and_once(stand: Stand) -> None:
    for n in range(500):
        stand.send["a"](numbered(n))
        if n % 50 == 0:
            await trio.lowlevel.checkpoint()
    assert [message.commit for message in await stand.wait("b", 500)] == list(range(500))


async def test_bidirectional_traffic(stand: Stand) -> None:
    for n in range(200):
        stand.send["a"](numbered(n))
        stand.send["b"](numbered(n, "b", "a"))
    assert [message.commit for message in await stand.wait("b", 200)] == list(range(200))
    assert [message.commit for message in await stand.wait("a", 200)] == list(range(200))


async def test_rpc_request_and_reply(stand: Stand) -> None:
    stand.send["a"](RpcRequest("a", "b", 7, 1, "propose", b"\x00\xff"))
    (request,) = await stand.wait("b", 1)
    stand.send["b"](RpcReply("b", "a", request.incarnation, request.number, b"done"))
    assert await stand.wait("a", 1) == [RpcReply("b", "a", 7, 1, b"done")]


async def test_a_large_message(stand: Stand) -> None:
    meta = SnapshotMeta("s", 1, 1, Configuration(), 0, 1 << 21)
    chunk = InstallSnapshot("a", "b", 1, 2, meta, 0, bytes(range(256)) * 8192, 3)
    stand.send["a"](chunk)
    assert await stand.wait("b", 1) == [chunk]


async def test_message_to_an_unknown_member_is_dropped(stand: Stand) -> None:
    stand.send["a"](numbered(1, "a", "nobody"))
    stand.send["a"](numbered(2))
    assert await stand.wait("b", 1) == [numbered(2)]


async def test_a_full_queue_drops_its_oldest_message(stand: Stand) -> None:
    stand.hold()
    for n in range(QUEUE + 100):
        stand.send["a"](numbered(n))
    stand.release()
    await until(lambda: bool(stand.received["b"]) and stand.received["b"][-1].commit == QUEUE + 99)
    commits = [message.commit for message in stand.received["b"]]
    assert commits[-QUEUE:] == list(range(100, QUEUE + 100))
    assert commits[:-QUEUE] in ([], [0])  # one message may already have been in flight


async def test_member_is_reachable_after_reconnecting(stand: Stand) -> None:
    stand.send["a"](numbered(1))
    await stand.wait("b", 1)
    await stand.leave()
    stand.send["a"](numbered(2))
    await pause(0.05)
    await stand.come_back()
    stand.send["a"](TimeoutNow("a", "b", 1, 9))
    await until(lambda: TimeoutNow("a", "b", 1, 9) in stand.received["b"])
