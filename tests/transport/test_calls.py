"""RPCs through Graft's client: replies, errors, deadlines, streams and server shutdown."""

from __future__ import annotations

import errno
import os
import re
import socket
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from graft import errors
from graft.errors import GraftError, Rejected, UnknownRun, Unreachable, UsageError
from graft.transport import framing
from graft.transport.channel import Channel, open_channel
from graft.transport.health import Health
from graft.transport.limits import Limits
from graft.transport.proto import graft_pb2
from graft.transport.server import Server, open_server
from graft.transport.statuses import decode_error, encode_error
from tests.support.network import QUICK, Proxy, open_proxy
from tests.support.services import make_services
from tests.support.waiting import pause, until

PING = re.compile(rb"\0\0\x08\x06\0\0\0\0\0.{8}", re.DOTALL)  # an HTTP/2 PING frame


@asynccontextmanager
async def pair(limits: Limits = QUICK, **more: Any) -> AsyncIterator[tuple[Server, Channel]]:
    async with (
        open_server(make_services(), listen=["127.0.0.1:0"], limits=limits, **more) as server,
        open_channel(server.addresses[0], limits=limits) as channel,
    ):
        yield server, channel


async def get(channel: Channel, run_id: str = "r", **more: Any) -> Any:
    return await channel.call("Workflows", "Get", graft_pb2.GetRequest(run_id=run_id), **more)


async def test_unary_call() -> None:
    async with pair() as (_, channel):
        assert (await get(channel, "r1")).run_id == "r1"


@pytest.mark.parametrize("size", [0, 1, 16 * 1024, 100_000, 3_000_000, 9_000_000])
async def test_replies_of_any_size_arrive_intact(size: int) -> None:
    async with pair() as (_, channel):
        assert len((await get(channel, str(size))).params) == size


async def test_large_requests_are_compressed(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = 0

    def count(data: bytes) -> bytes:
        nonlocal seen
        seen += len(data)
        return data

    async with open_server(make_services(), listen=["127.0.0.1:0"]) as server, open_proxy(server.addresses[0]) as proxy:
        proxy.change = count
        async with open_channel(proxy.address) as channel:
            await channel.call("Workflows", "Start", graft_pb2.StartRequest(plan=b"plan " * 100_000))
    assert seen < 50_000


async def test_remote_error_keeps_its_type() -> None:
    async with pair() as (_, channel):
        with pytest.raises(UnknownRun) as unknown:
            await get(channel, "unknown")
        assert unknown.value.message == "no run unknown"
        assert unknown.value.hint == "graft runs lists them"
        with pytest.raises(Rejected) as rejected:
            await get(channel, "overloaded")
        assert (rejected.value.reason, rejected.value.leader) == ("overloaded", "b")
        with pytest.raises(UnknownRun):
            await get(channel, "grouped")


async def test_handler_bug_is_logged_and_hidden_from_the_caller(caplog: pytest.LogCaptureFixture) -> None:
    async with pair() as (_, channel):
        with pytest.raises(GraftError, match="see the server's log") as raised:
            await get(channel, "bug")
        assert "secret" not in str(raised.value)
        assert "secret of the house" in caplog.text
        await get(channel)


@pytest.mark.parametrize(
    "error",
    [
        errors.InvalidFlow("three problems"),
        errors.StoreHeld("held by 7", pid=7),
        errors.ExpressionError("no", where="a.b"),
        errors.Unreachable("gone", address="x:1", sent=False),
        errors.Denied("no", reason="role"),
        errors.StoreFull("full", hint="delete"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_every_error_survives_the_wire(error: GraftError) -> None:
    found = decode_error(encode_error(error))
    assert type(found) is type(error)
    assert str(found) == str(error)
    for name in ("reason", "leader", "where", "address", "sent", "pid"):
        if hasattr(error, name):
            assert getattr(found, name) == getattr(error, name)


def test_unknown_error_type_decodes_as_graft_error() -> None:
    data = encode_error(GraftError("too new")).replace(b"GraftError", b"HyperError")
    assert type(decode_error(data)) is GraftError
    with pytest.raises(ValueError, match="not an encoded error"):
        decode_error(b"\xc1")


async def test_oversized_message_is_rejected_permanently() -> None:
    """Reporting it as overload would make the caller retry until its timeout."""
    limits = attrs.evolve(QUICK, max_message_bytes=100_000)
    async with pair(limits) as (server, channel), open_channel(server.addresses[0], limits=QUICK) as other:
        for by, asked in ((channel, "r" * 100_001), (other, "r" * 100_001), (channel, "100001")):
            with pytest.raises(Rejected, match="than 100000") as refused:
                await get(by, asked)
            assert refused.value.reason == "too_large"


async def test_a_call_has_a_deadline_and_its_handler_is_cancelled() -> None:
    async with pair() as (server, channel):
        with trio.fail_after(60), pytest.raises(Unreachable, match=r"no response within 0\.2 s|deadline") as raised:
            await get(channel, "slow", timeout=0.2)
        assert raised.value.exit_code == 6
        await until(lambda: not server._calls.running)
        await get(channel)


async def test_server_enforces_its_own_call_timeout() -> None:
    async with pair(attrs.evolve(QUICK, call_timeout_seconds=0.2)) as (_, channel):
        with trio.fail_after(60), pytest.raises(Unreachable):
            await get(channel, "slow", timeout=600)


async def test_cancelling_a_call_cancels_its_handler() -> None:
    async with pair() as (server, channel):
        with trio.move_on_after(0.2) as scope:
            await get(channel, "slow")
        assert scope.cancelled_caught
        await until(lambda: not server._calls.running)


async def test_cancelled_caller_sees_no_connection_error() -> None:
    """The same cancellation closes the channel, possibly before it reaches the call."""
    async with open_server(make_services(), listen=["127.0.0.1:0"]) as server:
        for _ in range(20):
            with trio.CancelScope() as scope:
                async with open_channel(server.addresses[0]) as channel, trio.open_nursery() as nursery:
                    for _ in range(5):
                        nursery.start_soon(get, channel, "slow")
                    await until(lambda: server._calls.running)
                    scope.cancel()
            assert scope.cancelled_caught


@asynccontextmanager
async def frozen(limits: Limits) -> AsyncIterator[tuple[Proxy, Channel]]:
    """Connect to a server through a proxy that can stall traffic."""
    async with (
        pair() as (server, _),
        open_proxy(server.addresses[0]) as proxy,
        open_channel(proxy.address, limits=limits) as channel,
    ):
        yield proxy, channel
        proxy.release()


async def test_call_to_a_hung_server_times_out() -> None:
    async with frozen(attrs.evolve(QUICK, keepalive_interval_seconds=60)) as (proxy, channel):
        await get(channel)
        proxy.held = True
        with trio.fail_after(60), pytest.raises(Unreachable):
            await get(channel, timeout=0.3)


async def test_keepalive_ends_a_watch_whose_server_is_frozen() -> None:
    watched = request("forever", 1)
    async with frozen(QUICK) as (proxy, channel), channel.stream("Workflows", "Watch", watched) as events:
        await anext(events)
        proxy.held = True
        with trio.fail_after(60), pytest.raises(Unreachable):
            await anext(events)


async def test_incoming_data_satisfies_keepalive() -> None:
    """On a slow link the ping ACK queues behind data, which must not close a busy connection."""

    async def watch(request: Any, caller: Any) -> AsyncGenerator[Any]:
        for seq in range(1, 61):
            yield graft_pb2.EventView(seq=seq)
            await pause(0.01)

    pings: list[bytes] = []

    def lose_pings(data: bytes) -> bytes:
        pings.extend(PING.findall(data))
        return PING.sub(b"", data)

    patient = attrs.evolve(QUICK, keepalive_interval_seconds=60)
    hasty = attrs.evolve(QUICK, keepalive_interval_seconds=0.1, keepalive_timeout_seconds=0.2)
    async with (
        open_server({"Workflows": {"Watch": watch}}, listen=["127.0.0.1:0"], limits=patient) as server,
        open_proxy(server.addresses[0]) as proxy,
        open_channel(proxy.address, limits=hasty) as channel,
    ):
        proxy.change = lose_pings
        async with channel.stream("Workflows", "Watch", request("r", 0)) as events:
            assert len([event async for event in events]) == 60
    assert pings


def request(run_id: str, after: int) -> Any:
    return graft_pb2.WatchRequest(run_id=run_id, after=after)


async def test_streamed_replies_arrive_in_order() -> None:
    async with pair() as (_, channel), channel.stream("Workflows", "Watch", request("r", 1000)) as events:
        assert [event.seq async for event in events] == list(range(1, 1001))


async def test_stream_error_follows_earlier_replies() -> None:
    async with pair() as (_, channel), channel.stream("Workflows", "Watch", request("unknown", 3)) as events:
        assert [(await anext(events)).seq for _ in range(3)] == [1, 2, 3]
        with pytest.raises(UnknownRun):
            await anext(events)


async def test_closing_a_stream_early_cancels_its_handler() -> None:
    async with pair() as (server, channel):
        async with channel.stream("Workflows", "Watch", request("forever", 5)) as events:
            async for event in events:
                if event.seq == 5:
                    break
        await until(lambda: not server._calls.running)


async def test_slow_reader_applies_backpressure() -> None:
    given = 0

    async def watch(request: Any, caller: Any) -> AsyncGenerator[Any]:
        nonlocal given
        for seq in range(1, 1 << 62):
            given = seq
            yield graft_pb2.EventView(seq=seq, reason=os.urandom(50_000).hex())  # compresses poorly

    async def stopped() -> bool:
        before = given
        await pause(0.2)
        return given == before

    async with (
        open_server({"Workflows": {"Watch": watch}}, listen=["127.0.0.1:0"]) as server,
        open_channel(server.addresses[0]) as channel,
        channel.stream("Workflows", "Watch", request("r", 0)) as events,
    ):
        assert (await anext(events)).seq == 1
        await until(stopped)
        held = given
        async for event in events:
            if event.seq == held + 10:
                break


async def test_bidirectional_streaming() -> None:
    async def requests() -> AsyncIterator[Any]:
        for n in range(200):
            yield graft_pb2.BundlePiece(data=b"%d" % n)

    async with pair() as (_, channel), channel.stream("Workflows", "SendBundle", requests()) as replies:
        assert [reply.bundle async for reply in replies] == [str(n) for n in range(200)]


async def test_closed_message_streams_release_the_connection_window() -> None:
    """Regression test: each stream leaked up to a quarter of its window until the connection stalled."""
    limits = attrs.evolve(QUICK, stream_window_bytes=1 << 16, connection_window_bytes=1 << 17)
    request = framing.frame(graft_pb2.StartRequest(run_id="r" * 15_000).SerializeToString())

    async def ask_twice(channel: Channel) -> None:
        answers: list[bytes] = []
        async with channel.messages("Workflows", "StartMany") as stream:
            stream.deliver_to(answers.append)
            await stream.send(request)
            await until(lambda: len(answers) == 1)  # arrives with headers, so it goes through h2
            await stream.send(request)
            await until(lambda: len(answers) == 2)

    async with pair(limits) as (_, channel):
        for _ in range(20):
            await ask_twice(channel)


async def test_open_message_streams_release_the_connection_window() -> None:
    """Regression test: each stream held up to a quarter of its window, so a few dozen stalled forever."""
    limits = attrs.evolve(QUICK, stream_window_bytes=1 << 16, connection_window_bytes=1 << 17)
    request = framing.frame(graft_pb2.StartRequest(run_id="r", plan=bytes(15_000)).SerializeToString())

    async with pair(limits) as (_, channel), AsyncExitStack() as stack:
        for _ in range(20):
            answers: list[bytes] = []
            stream = await stack.enter_async_context(channel.messages("Workflows", "StartMany"))
            stream.deliver_to(answers.append)
            for count in (1, 2):  # the first arrives with headers, so it goes through h2
                with trio.fail_after(60):
                    await stream.send(request)
                await until(lambda count=count, answers=answers: len(answers) == count)


async def test_unread_streams_do_not_block_calls() -> None:
    limits = attrs.evolve(QUICK, stream_window_bytes=1 << 16, connection_window_bytes=1 << 17)
    given = 0

    async def watch(request: Any, caller: Any) -> AsyncGenerator[Any]:
        nonlocal given
        while True:
            given += 1
            yield graft_pb2.EventView(reason=os.urandom(5_000).hex())

    async def stopped() -> bool:
        before = given
        await pause(0.1)
        return given == before

    services = make_services()
    async with (
        open_server(
            {"Workflows": {**services["Workflows"], "Watch": watch}}, listen=["127.0.0.1:0"], limits=limits
        ) as server,
        open_channel(server.addresses[0], limits=limits) as channel,
        AsyncExitStack() as stack,
    ):
        for _ in range(4):
            await stack.enter_async_context(channel.stream("Workflows", "Watch", request("r", 0)))
        await until(stopped)
        await get(channel, "1000", timeout=60)


async def test_a_server_may_end_a_stream_of_requests() -> None:
    async def requests() -> AsyncIterator[Any]:
        yield graft_pb2.BundlePiece(data=b"enough")
        await trio.sleep_forever()

    async with pair() as (_, channel), channel.stream("Workflows", "SendBundle", requests()) as replies:
        with trio.fail_after(60):
            assert [reply.bundle async for reply in replies] == ["enough"]


async def test_request_iterator_error_propagates() -> None:
    async def requests() -> AsyncIterator[Any]:
        yield graft_pb2.BundlePiece(data=b"a")
        raise ZeroDivisionError("the source")

    async with pair() as (server, channel):
        async with channel.stream("Workflows", "SendBundle", requests()) as replies:
            with trio.fail_after(60), pytest.raises(ZeroDivisionError, match="the source"):
                _ = [reply async for reply in replies]
        await until(lambda: not server._calls.running)


async def test_oversized_request_fails_the_stream() -> None:
    """Regression test: the client waited forever for a reply to a request that the server never saw."""

    async def requests() -> AsyncIterator[Any]:
        yield graft_pb2.StartRequest(run_id="a", plan=bytes(QUICK.max_message_bytes))
        await trio.sleep_forever()

    async with (
        aclosing(requests()) as stream,
        pair() as (_, channel),
        channel.stream("Workflows", "StartMany", stream) as replies,
    ):
        with trio.fail_after(60), pytest.raises(GraftError, match="is larger than"):
            await anext(replies)


async def test_many_concurrent_calls() -> None:
    async with pair() as (_, channel), trio.open_nursery() as nursery:
        for n in range(100):
            nursery.start_soon(get, channel, str(n))


async def test_stream_limit_reserves_capacity_for_calls() -> None:
    async with pair(attrs.evolve(QUICK, max_calls=16)) as (_, channel), AsyncExitStack() as stack:
        watch = request("forever", 0)
        with trio.fail_after(60):
            for _ in range(14):
                await stack.enter_async_context(channel.stream("Workflows", "Watch", watch))
            with trio.move_on_after(0.1) as queued:
                async with channel.stream("Workflows", "Watch", watch):
                    pass
            assert queued.cancelled_caught
            with pytest.raises(Rejected, match="14 streams are open over one connection") as refused:
                async with channel.messages("Workflows", "StartMany"):
                    pass
            assert refused.value.reason == "too_many_streams"
            await get(channel)
        await stack.aclose()
        async with channel.stream("Workflows", "Watch", watch):
            pass


async def test_a_method_without_a_handler_is_unimplemented() -> None:
    async with open_server({}, listen=["127.0.0.1:0"]) as server, open_channel(server.addresses[0]) as channel:
        with pytest.raises(GraftError, match="Method not found"):
            await get(channel)


async def test_handler_for_an_unknown_service_or_method_is_rejected() -> None:
    async def nothing(request: Any, caller: Any) -> Any: ...

    services: Any
    for services in ({"Nobody": {}}, {"Workflows": {"Dance": nothing}}):
        with pytest.raises(ValueError, match="has no"):
            async with open_server(services, listen=["127.0.0.1:0"]):
                pass


# Connecting and listening


async def test_refused_connection_is_reported_as_unsent(closed_address: str) -> None:
    async with open_channel(closed_address, limits=QUICK) as channel:
        with pytest.raises(Unreachable) as raised:
            await get(channel)
        assert not raised.value.sent
        assert raised.value.address == closed_address


async def test_open_breaker_skips_connection_attempts(closed_address: str) -> None:
    slow = attrs.evolve(QUICK, reconnect_min_seconds=30, reconnect_max_seconds=30)
    async with open_channel(closed_address, limits=slow) as channel:
        for _ in range(slow.breaker_failures):
            with pytest.raises(Unreachable, match="cannot connect"):
                await get(channel)
        with pytest.raises(Unreachable, match="backing off after"):
            await get(channel)


async def test_server_stops_even_if_its_socket_file_cannot_be_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A disk failure may be the reason for the shutdown."""

    def refuse(path: str) -> None:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), path)

    listen = [f"unix:{tmp_path}/{name}" for name in "ab"]
    with monkeypatch.context() as patch:
        async with open_server(make_services(), listen=listen):
            patch.setattr(os, "unlink", refuse)
    async with open_server(make_services(), listen=listen) as server, open_channel(server.addresses[1]) as channel:
        assert (await get(channel)).run_id == "r"


async def test_timed_out_connection_is_closed() -> None:
    """The peer accepts but never responds. Later calls open a new connection."""
    listener = (await trio.open_tcp_listeners(0, host="127.0.0.1"))[0]
    host, port = listener.socket.getsockname()
    async with open_channel(f"{host}:{port}", limits=Limits(connect_timeout_seconds=0.2)) as channel:
        with pytest.raises(Unreachable, match=r"connection timed out after 0\.2 s"):
            await channel.ensure_connected()
        with trio.fail_after(60):
            async with await listener.accept() as accepted:
                while await accepted.receive_some():
                    pass
    await listener.aclose()


async def test_channel_reconnects() -> None:
    async with open_server(make_services(), listen=["127.0.0.1:0"]) as server:
        address = server.addresses[0]
        async with open_channel(address, limits=QUICK) as channel:
            await get(channel)
            await until(lambda: server.connections)
            for each in list(server.connections):
                assert each.protocol is not None
                each.protocol.go_away()
            await until(lambda: not server.connections)
            await get(channel)


@pytest.mark.parametrize("address", ["nowhere", "host:", "host:99999", "unix:", "host:port"])
async def test_a_malformed_address(address: str) -> None:
    with pytest.raises(UsageError):
        async with open_channel(address):
            pass
    with pytest.raises(UsageError):
        async with open_server({}, listen=[address]):
            pass


async def test_unix_socket_is_private_and_removed_on_exit(tmp_path: Path) -> None:
    path = tmp_path / "graft.sock"
    async with open_server(make_services(), listen=[f"unix:{path}"]) as server:
        assert server.addresses == [f"unix:{path}"]
        assert path.stat().st_mode & 0o777 == 0o600
        async with open_channel(f"unix:{path}") as channel:
            await get(channel)
            found = await channel.call("Workflows", "List", graft_pb2.ListRequest())
            assert "operator" in found.runs[0].name
    assert not path.exists()


async def test_only_a_stale_socket_file_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "graft.sock"
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    async with open_server(make_services(), listen=[f"unix:{path}"]):
        with pytest.raises(OSError, match="cannot listen"):
            async with open_server(make_services(), listen=[f"unix:{path}"]):
                pass
        async with open_channel(f"unix:{path}") as channel:
            await get(channel)
    long = tmp_path / ("x" * 200)
    with pytest.raises(UsageError, match="107"):
        async with open_server({}, listen=[f"unix:{long}"]):
            pass


@pytest.mark.parametrize("number", [errno.EPROTO, errno.EHOSTUNREACH, errno.EPERM, errno.ECONNABORTED])
async def test_server_survives_accept_errors(monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    accept, errors = socket.socket.accept, [OSError(number, "lost")]

    def fail_once(listener: socket.socket) -> Any:
        if errors:
            raise errors.pop()
        return accept(listener)

    monkeypatch.setattr(socket.socket, "accept", fail_once)
    async with pair() as (_, channel):
        await get(channel)
    assert not errors


async def test_unassignable_listen_address_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    """In most containers, `localhost` also resolves to `::1` although IPv6 is unavailable."""
    hosts = ["192.0.2.1", "127.0.0.1"]  # the first is reserved for documentation

    def getaddrinfo(host: str, port: int, *more: Any) -> Any:
        return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (each, port)) for each in hosts]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    async with open_server({}, listen=["localhost:0"]) as server:
        assert len(server.addresses) == 1
    del hosts[1]
    with pytest.raises(OSError, match=r"cannot listen on 192\.0\.2\.1:0: Cannot assign requested address"):
        async with open_server({}, listen=["localhost:0"]):
            pass


async def test_port_in_use_is_reported() -> None:
    async with open_server({}, listen=["127.0.0.1:0"]) as server:
        with pytest.raises(OSError, match=f"cannot listen on {server.addresses[0]}"):
            async with open_server({}, listen=server.addresses):
                pass


# Shutdown


async def test_body_exception_propagates_unwrapped() -> None:
    with pytest.raises(ZeroDivisionError):
        async with pair():
            raise ZeroDivisionError


async def test_shutdown_waits_for_running_calls() -> None:
    answers = []
    release = trio.Event()

    async def wait(request: Any, caller: Any) -> Any:
        await release.wait()
        return graft_pb2.RunView()

    async def ask(channel: Channel) -> None:
        answers.append(await get(channel))

    async with trio.open_nursery() as nursery:
        async with open_server({"Workflows": {"Get": wait}}, listen=["127.0.0.1:0"]) as server:
            channel = await nursery.start(keep_channel, server.addresses[0])
            nursery.start_soon(ask, channel)
            await until(lambda: server._calls.running)
            nursery.start_soon(release_at_the_end, server, release)
        assert len(answers) == 1
        nursery.cancel_scope.cancel()


async def release_at_the_end(server: Server, event: trio.Event) -> None:
    await until(lambda: server.is_stopping)
    event.set()


async def keep_channel(address: str, *, task_status: trio.TaskStatus[Channel]) -> None:
    async with open_channel(address, limits=QUICK) as channel:
        task_status.started(channel)
        await trio.sleep_forever()


async def test_shutdown_is_bounded_and_closes_connections() -> None:
    """The `close` method of grpclib leaves connections open, so a watch would never end."""
    short = attrs.evolve(QUICK, shutdown_seconds=0.2)
    outcomes: list[str] = []

    async def watch(channel: Channel) -> None:
        try:
            async with channel.stream("Workflows", "Watch", request("forever", 1)) as events:
                async for _ in events:
                    outcomes.append("event")
        except Unreachable:
            outcomes.append("unreachable")

    async def ask(channel: Channel) -> None:
        try:
            await get(channel, "slow")
        except Unreachable:
            outcomes.append("unreachable")

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            async with open_server(make_services(), listen=["127.0.0.1:0"], limits=short) as server:
                channel = await nursery.start(keep_channel, server.addresses[0])
                nursery.start_soon(watch, channel)
                nursery.start_soon(ask, channel)
                await until(lambda: len(server._calls.running) == 2 and outcomes)
            assert not server.connections
            await until(lambda: outcomes.count("unreachable") == 2)
            with pytest.raises(Unreachable):
                await get(channel)
            nursery.cancel_scope.cancel()


async def test_cancelled_server_shuts_down_cleanly() -> None:
    with trio.fail_after(60), trio.CancelScope() as scope:
        async with pair() as (_, channel):
            await get(channel)
            scope.cancel()
            await trio.sleep_forever()
    assert scope.cancelled_caught


async def test_a_stopping_server_is_not_serving() -> None:
    health = Health()
    async with pair(health=health):
        assert health._states[""]
    assert not health._states[""]


async def test_a_failure_to_send_does_not_escape_from_a_closing_channel() -> None:
    failed = trio.Event()

    async def requests() -> AsyncGenerator[Any]:
        yield graft_pb2.BundlePiece(data=b"first")
        try:
            await trio.sleep_forever()
        finally:
            failed.set()
            raise ConnectionError("Connection lost")

    async with pair() as (_, channel), channel.stream("Workflows", "SendBundle", requests()) as replies:
        await anext(replies)
    assert failed.is_set()
