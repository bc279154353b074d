"""Peer connections: handshakes, rejection, disconnection and reconnection."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import attrs
import pytest
import trio

from graft.raft.messages import Heartbeat, InstallSnapshot, TimeoutNow
from graft.raft.records import Configuration, SnapshotMeta
from graft.security.certs import DevCertificates
from graft.transport import peers
from graft.transport.framing import frame
from graft.transport.peers import PeerHub
from graft.transport.proto import graft_pb2
from graft.transport.rpc_endpoint import RpcRequest
from tests.chaos.fleet import free_port
from tests.support.network import QUICK, Node, connected, introduce, make_node, open_proxy, serving
from tests.support.waiting import never, until


@asynccontextmanager
async def pair(certificates: DevCertificates, **of_b: Any) -> AsyncIterator[tuple[Node, Node]]:
    """Serve members a and b over TLS, without giving either the other's address."""
    async with (
        serving(make_node("a", certificates), certificates) as a,
        serving(make_node("b", certificates, **of_b), certificates) as b,
    ):
        yield a, b


def message(n: int = 1, source: str = "a", target: str = "b") -> TimeoutNow:
    return TimeoutNow(source, target, 1, n)


@asynccontextmanager
async def reconnecting(a: Node, b: Node) -> AsyncIterator[None]:
    """Wait after the block until the connection has been replaced. Polling could miss the gap in between."""
    lanes = [a.hub._peers["b"].lanes["Exchange"], b.hub._peers["a"].lanes["Exchange"]]
    old = [None, *(lane.stream for lane in lanes)]
    yield
    await until(lambda: all(lane.stream not in old for lane in lanes))


async def test_three_members_reach_each_other(certificates: DevCertificates) -> None:
    async with connected(certificates, "abc") as nodes:
        for node in nodes:
            for other in nodes:
                node.hub.send(message(7, node.id, other.id))
        await until(lambda: all(len(node.received) == 2 for node in nodes))
        assert all(node.refused == [] for node in nodes)


async def test_only_the_smaller_id_dials() -> None:
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        b.hub.set_address("a", a.address)
        await never(lambda: b.is_connected("a"), 0.1)
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b") and b.is_connected("a"))


REFUSALS = {
    "foreign_cluster": {"cluster": "another"},
    "target": {"target": "c"},
    "identity": {"member": "c"},
}


@pytest.mark.parametrize(("reason", "lie"), REFUSALS.items(), ids=REFUSALS)
async def test_invalid_hello_is_rejected(
    certificates: DevCertificates, reason: str, lie: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(certificates) as (a, b):
        greet = a.hub._hello_frame

        def greeting(target: str) -> bytes:
            batch = graft_pb2.Batch.FromString(greet(target)[5:])
            for name, value in lie.items():
                setattr(batch.hello, name, value)
            return frame(batch.SerializeToString())

        monkeypatch.setattr(a.hub, "_hello_frame", greeting)
        a.hub.set_address("b", b.address)
        await until(lambda: b.refused)
        assert set(b.reasons) == {reason}
        assert b.refused[0].identity == "a"
        assert not b.is_connected("a")
        a.hub.send(message())
        await never(lambda: b.received, 0.05)


async def test_peers_connect_once_a_cluster_mismatch_is_fixed(certificates: DevCertificates) -> None:
    async with pair(certificates) as (a, b):
        b.hello = attrs.evolve(b.hello, cluster="another")
        a.hub.set_address("b", b.address)
        await until(lambda: b.refused)
        b.hello = attrs.evolve(b.hello, cluster="c1")
        await until(lambda: a.is_connected("b"))


async def test_late_founder_is_retried_without_an_audit_record(certificates: DevCertificates) -> None:
    """Founders start at different times, so a peer may not have a cluster yet."""
    async with pair(certificates) as (a, b):
        b.hello = attrs.evolve(b.hello, cluster="")
        a.hub.set_address("b", b.address)
        await never(lambda: a.is_connected("b"), 0.2)
        b.hello = attrs.evolve(b.hello, cluster="c1")
        await until(lambda: a.is_connected("b"))
        assert a.refused == b.refused == []


async def test_certificate_of_another_member_is_rejected(certificates: DevCertificates) -> None:
    """Member c responds at b's address with its own certificate."""
    async with (
        serving(make_node("a", certificates), certificates) as a,
        serving(make_node("c", certificates), certificates) as c,
    ):
        a.hub.set_address("b", c.address)
        await until(lambda: a.refused)
        assert a.reasons[0] == "identity"
        assert "belongs to c, not to b" in a.refused[0].text


async def test_repeated_rejections_are_rate_limited_in_the_audit_log(certificates: DevCertificates) -> None:
    """Regression test: an expired certificate flooded the audit log with one record per dial."""
    a, b = make_node("a", certificates), make_node("b", certificates, shown="c")
    async with serving(a, certificates), serving(b, certificates, shown="c"):
        a.hub.set_address("b", b.address)
        await until(lambda: a.hub._peers["b"].breaker.failures > 5)
    assert a.reasons == ["identity"]


async def test_a_clients_certificate_cannot_serve(certificates: DevCertificates) -> None:
    stolen = attrs.evolve(certificates, members={**certificates.members, "b": certificates.clients["operator"]})
    async with (
        serving(make_node("a", certificates), certificates) as a,
        serving(make_node("b", certificates), stolen) as b,
    ):
        a.hub.set_address("b", b.address)
        await until(lambda: a.refused)
        assert a.reasons[0] == "foreign_authority"
        assert "purpose" in a.refused[0].text


async def test_messages_to_a_down_peer_are_dropped_until_it_returns() -> None:
    async with serving(make_node("a")) as a:
        b, port = make_node("b"), free_port()
        async with serving(b, port=port):
            introduce([a, b])
            await until(lambda: a.is_connected("b"))
        (before,) = a.hub.statuses()
        await until(lambda: a.hub.statuses()[0].breaker == "open")
        for n in range(100):
            a.hub.send(message(n))
        (status,) = a.hub.statuses()
        assert status.queued == 0
        assert status.dropped == before.dropped + 100
        async with serving(b, port=port):
            await until(lambda: a.is_connected("b"))
            assert a.hub.statuses()[0].breaker == "closed"
            a.hub.send(message(1000))
            await until(lambda: message(1000) in b.received)
            assert message(5) not in b.received


async def test_accepting_side_also_drops_messages_to_a_down_peer() -> None:
    b = make_node("b")
    async with serving(b):
        async with serving(make_node("a")) as a:
            introduce([a, b])
            await until(lambda: b.is_connected("a"))
        await until(lambda: not b.is_connected("a"))
        b.hub.send(message(1, "b", "a"))
        assert b.hub.statuses()[0].queued == 1, "for a moment, it may be back at once"

        def is_dropped() -> bool:
            b.hub.send(message(2, "b", "a"))
            return b.hub.statuses()[0].queued == 0

        await until(is_dropped)


async def test_keepalive_detects_a_frozen_peer() -> None:
    async with serving(make_node("a")) as a, serving(make_node("b")) as b, open_proxy(b.address) as proxy:
        a.hub.set_address("b", proxy.address)
        await until(lambda: a.is_connected("b"))
        proxy.held = True
        await until(lambda: not a.is_connected("b"))
        await until(lambda: not b.is_connected("a"))
        proxy.release()
        await until(lambda: a.is_connected("b") and b.is_connected("a"))


async def test_broken_connection_is_replaced() -> None:
    async with serving(make_node("a")) as a, serving(make_node("b")) as b, open_proxy(b.address) as proxy:
        a.hub.set_address("b", proxy.address)
        await until(lambda: a.is_connected("b") and b.is_connected("a"))
        for n in range(5):
            async with reconnecting(a, b):
                proxy.cut()
            b.hub.send(message(n, "b", "a"))
            await until(lambda n=n: message(n, "b", "a") in a.received)


async def test_a_new_address_is_dialled_at_once(closed_address: str) -> None:
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        a.hub.set_address("b", closed_address)
        await until(lambda: a.hub.statuses()[0].breaker == "open")
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b"))


async def test_malformed_peer_address_does_not_crash_the_hub() -> None:
    """Regression test: advertising `10.0.0..2` crashed every member that dialled it, even after a restart."""
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        a.hub.set_address("b", "10.0.0..2:7440")
        await until(lambda: a.hub.statuses()[0].breaker == "open")
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b"))


async def test_dial_now_skips_the_backoff() -> None:
    patient = attrs.evolve(QUICK, reconnect_min_seconds=300.0, reconnect_max_seconds=600.0, breaker_failures=1)
    b, port = make_node("b"), free_port()
    async with serving(make_node("a", limits=patient)) as a:
        a.hub.set_address("b", f"127.0.0.1:{port}")
        a.hub.dial_now("nobody")
        await until(lambda: a.hub.statuses()[0].breaker == "open")  # now backing off for minutes
        async with serving(b, port=port):
            a.hub.dial_now("b")
            await until(lambda: a.is_connected("b"))


async def test_forgotten_member_is_not_redialled() -> None:
    async with connected() as (a, b):
        a.hub.forget("b")
        await until(lambda: not b.is_connected("a"))
        a.hub.send(message())
        assert a.hub.statuses() == ()
        await never(lambda: b.is_connected("a"), 0.1)


async def test_snapshot_does_not_block_other_messages() -> None:
    """Unread chunks fill only the window of the snapshot stream."""
    meta = SnapshotMeta("s", 1, 1, Configuration(), 0, 1 << 30)
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        introduce([a, b])
        await until(lambda: a.is_connected("b"))
        for n in range(20):
            a.hub.send(InstallSnapshot("a", "b", 1, 2, meta, n, b"x" * (1 << 20), 3))
        a.hub.send(Heartbeat("a", "b", 1, 2, 3, 4))
        await until(lambda: len(b.received) == 21)
        at = b.received.index(Heartbeat("a", "b", 1, 2, 3, 4))
        assert at < 20
        assert [m.offset for m in b.received if isinstance(m, InstallSnapshot)] == list(range(20))


async def test_connection_lost_between_opening_streams_is_redialled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression test: an AttributeError in grpclib crashed the hub and its member."""
    real, opened = PeerHub._open_stream, []

    async def open_stream(hub: PeerHub, peer: Any, protocol: Any, lane: str) -> Any:
        opened.append(lane)
        if opened == ["Exchange", "Snapshots"]:
            protocol.go_away(reason="a test")
            protocol.connection.close()
        return await real(hub, peer, protocol, lane)

    monkeypatch.setattr(PeerHub, "_open_stream", open_stream)
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b"))
        assert len(opened) >= 4


# Duplicate processes with the same member ID and data directory


@pytest.mark.parametrize("secure", [False, True])
async def test_duplicate_of_a_live_member_is_rejected(certificates: DevCertificates, secure: bool) -> None:
    files = certificates if secure else None
    async with (
        serving(make_node("b", files, process=9), files) as b,
        serving(make_node("a", files, process=1), files) as a,
        serving(make_node("a", files, process=2), files) as copy,
    ):
        a.hub.set_address("b", b.address)
        await until(lambda: b.is_connected("a"))
        copy.hub.set_address("b", b.address)
        await until(lambda: copy.duplicates)
        assert "a is already connected to b, but another process with the same data directory" in copy.duplicates[0]
        assert set(b.reasons) == {"duplicate"}
        assert not copy.is_connected("b")
        assert a.duplicates == a.refused == []
        a.hub.send(message(3))
        await until(lambda: b.received == [message(3)])


async def test_restarted_member_is_accepted() -> None:
    """Its previous connection is half-open and still appears to be alive."""
    patient = attrs.evolve(
        QUICK, keepalive_interval_seconds=60.0, keepalive_timeout_seconds=60.0, connect_timeout_seconds=4.0
    )
    async with (
        serving(make_node("b", process=9, limits=patient), limits=patient) as b,
        open_proxy(b.address) as proxy,
    ):
        async with serving(make_node("a", process=1)) as before:
            before.hub.set_address("b", proxy.address)
            await until(lambda: b.is_connected("a"))
            proxy.held = True
        assert b.is_connected("a"), "the proxy told it"
        async with serving(make_node("a", process=2)) as after:
            after.hub.set_address("b", b.address)
            await until(lambda: after.is_connected("b"))
            after.hub.send(message(4))
            await until(lambda: b.received == [message(4)])
            assert b.refused == after.refused == after.duplicates == []
            proxy.cut()


async def test_repeatedly_restarted_member_is_accepted() -> None:
    async with serving(make_node("b", process=9)) as b:
        for process in range(1, 5):
            async with serving(make_node("a", process=process)) as a:
                a.hub.set_address("b", b.address)
                await until(lambda a=a: a.is_connected("b"))
        assert b.refused == []


async def test_paused_member_is_rejected_after_a_duplicate_replaces_it() -> None:
    async with (
        serving(make_node("b", process=9)) as b,
        open_proxy(b.address) as proxy,
        serving(make_node("a", process=1)) as paused,
        serving(make_node("a", process=2)) as copy,
    ):
        paused.hub.set_address("b", proxy.address)
        await until(lambda: b.is_connected("a"))
        proxy.held = True
        copy.hub.set_address("b", b.address)
        await until(lambda: copy.is_connected("b"))
        proxy.release()
        await until(lambda: paused.duplicates)
        assert copy.duplicates == []
        assert copy.is_connected("b")


@pytest.mark.parametrize(
    ("before", "after"),
    [({"process": 0}, {"process": 2}), ({"process": 1}, {"process": 0}), ({"process": 1}, {"incarnation": 2})],
    ids=["an older program before", "an older program after", "another data directory"],
)
async def test_process_not_known_to_be_a_duplicate_replaces_the_connection(
    before: dict[str, Any], after: dict[str, Any]
) -> None:
    """Older releases send no process number. A new data directory is a different server, which Raft handles."""
    first, second = make_node("a", process=1), make_node("a", process=2)
    first.hello, second.hello = attrs.evolve(first.hello, **before), attrs.evolve(second.hello, **after)
    async with serving(make_node("b", process=9)) as b, serving(first), serving(second):
        first.hub.set_address("b", b.address)
        await until(lambda: b.is_connected("a"))
        second.hub.set_address("b", b.address)
        await until(lambda: second.is_connected("b"))
        assert first.duplicates == second.duplicates == b.refused == []


async def test_probe_detects_a_duplicate_of_the_accepting_side() -> None:
    """`b` never dials, so its duplicate opens no stream and only `Probe` can reveal it."""
    async with serving(make_node("a", process=9)) as a, serving(make_node("b", process=1)) as b:
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b"))
        assert "b at 127.0.0.1" in await a.hub.find_duplicate("b", 1, 2)
        assert await a.hub.find_duplicate("b", 1, 1) == await a.hub.find_duplicate("b", 1, 0) == ""
        assert await a.hub.find_duplicate("b", 2, 2) == await a.hub.find_duplicate("c", 1, 2) == ""
        assert a.is_connected("b")
    assert await a.hub.find_duplicate("b", 1, 2) == ""


LIES = {
    "no message": b"\xc1rubbish",
    "truncated": peers.encode_message(RpcRequest("a", "b", 1, 2, "propose", b"body"))[:-3],
    "wrong sender": peers.encode_message(message(1, "c", "b")),
    "wrong recipient": peers.encode_message(message(1, "a", "c")),
}


@pytest.mark.parametrize("lie", LIES.values(), ids=LIES)
async def test_invalid_message_closes_the_connection(
    certificates: DevCertificates, lie: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with connected(certificates) as (a, b):
        with monkeypatch.context() as patch:
            patch.setattr(peers, "encode_message", lambda message: lie)
            a.hub.send(message())
        await until(lambda: b.refused)
        assert b.reasons == ["message"]
        assert b.refused[0].identity == "a"
        assert b.received == []

        def again() -> list[Any]:
            a.hub.send(message(2))  # lost if sent before the old connection closes
            return b.received

        await until(again)
        assert all(sent == message(2) for sent in b.received)


async def test_oversized_message_closes_the_connection() -> None:
    small = attrs.evolve(QUICK, max_message_bytes=10_000)
    async with serving(make_node("a")) as a, serving(make_node("b", limits=small), limits=small) as b:
        introduce([a, b])
        await until(lambda: a.is_connected("b"))
        a.hub.send(RpcRequest("a", "b", 1, 2, "propose", b"x" * 20_000))
        await until(lambda: b.refused)
        assert b.reasons == ["message"]
        await until(lambda: a.is_connected("b") and b.is_connected("a"))


async def test_duplicated_tls_records_close_the_connection(certificates: DevCertificates) -> None:
    async with pair(certificates) as (a, b), open_proxy(b.address) as proxy:
        a.hub.set_address("b", proxy.address)
        await until(lambda: a.is_connected("b") and b.is_connected("a"))
        copies = iter([2])
        async with reconnecting(a, b):
            proxy.change = lambda data: data * next(copies, 1)
            a.hub.send(message(1))
        a.hub.send(message(2))
        await until(lambda: message(2) in b.received)
        assert b.received.count(message(1)) <= 1
        assert b.reasons == ["tls"]
        assert "replayed" in b.refused[0].text


async def test_recorded_connection_cannot_be_replayed(certificates: DevCertificates) -> None:
    async with pair(certificates) as (a, b), open_proxy(b.address) as proxy:
        a.hub.set_address("b", proxy.address)
        await until(lambda: a.is_connected("b"))
        a.hub.send(message(1))
        await until(lambda: b.received)
        a.hub.forget("b")
        host, _, port = b.address.rpartition(":")
        stream = await trio.open_tcp_stream(host, int(port))
        with suppress(trio.BrokenResourceError):  # the server may disconnect early
            for data in list(proxy.seen):
                await stream.send_all(data)
        await until(lambda: b.refused)
        assert b.reasons == ["tls"]
        assert b.received == [message(1)]
        await stream.aclose()


async def test_connection_closed_during_the_handshake(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: this crashed the server."""
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        streams = []
        accept = b.hub._accept_stream

        async def close_first(lane: str, stream: Any, caller: Any) -> None:
            streams.append(stream)
            await accept(lane, stream, caller)

        def inspect_and_close(hello: Any, expected: str) -> None:
            streams[-1]._protocol.go_away()

        with monkeypatch.context() as patch:
            patch.setattr(b.hub, "_accept_stream", close_first)
            patch.setattr(b.hub, "_validate_hello", inspect_and_close)
            a.hub.set_address("b", b.address)
            await until(lambda: len(streams) >= 2)
        await until(lambda: a.is_connected("b") and b.is_connected("a"))


async def test_stopping_member_rejects_peers_quietly(caplog: pytest.LogCaptureFixture) -> None:
    """The server briefly keeps accepting connections after the hub has stopped."""
    async with serving(make_node("a")) as a, serving(make_node("b")) as b:
        await until(lambda: b.hub._nursery is not None)
        nursery, b.hub._nursery = b.hub._nursery, None
        a.hub.set_address("b", b.address)
        await until(lambda: a.hub.statuses()[0].breaker == "open")
        b.hub._nursery = nursery
        await until(lambda: a.is_connected("b"))
        assert b.refused == []
        assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []
