"""Unauthenticated, unauthorized and misbehaving clients are rejected and audited without disrupting the server."""

from __future__ import annotations

import datetime
import gzip
import shutil
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import h2.config
import h2.connection
import h2.events
import pytest
import trio
import trustme

import graft
from graft.errors import Denied, GraftError, Rejected, Unreachable, UsageError
from graft.observability.audit import AuditRecord
from graft.security.certs import DevCertificates, generate_dev_certificates
from graft.security.roles import ROLES
from graft.security.tls import ClientSecurity, ServerSecurity, TlsFiles
from graft.transport.channel import Channel, open_channel
from graft.transport.limits import Limits
from graft.transport.methods import METHODS, STANDARD_METHODS, allowed_roles, may_call
from graft.transport.proto import graft_pb2
from graft.transport.server import Server, open_server
from graft.transport.sockets import Tls
from tests.support.network import QUICK, make_node
from tests.support.services import make_services
from tests.support.waiting import pause, until

Refused = list[AuditRecord]


@asynccontextmanager
async def guarded(
    certificates: DevCertificates, limits: Limits = QUICK, **more: Any
) -> AsyncIterator[tuple[Server, Refused]]:
    """Yield a TLS server and its audit records."""
    refused: Refused = []
    security = ServerSecurity(certificates.members["a"], "demo")
    listen = {"listen": ["127.0.0.1:0"], "security": security, "limits": limits, "audit": refused.append, **more}
    async with open_server(make_services(), **listen) as server:
        yield server, refused


async def send_request(
    address: str, files: TlsFiles | None, method: str = "Workflows/Get", cluster: str = "demo"
) -> Any:
    security = None if files is None else ClientSecurity(files, cluster)
    async with open_channel(address, security=security, limits=QUICK) as channel:
        return await call(channel, method)


async def call(channel: Channel, method: str) -> Any:
    service, _, name = method.partition("/")
    about = METHODS[method]
    request = about.request()
    if about.server_streaming:
        requests: Any = _nothing() if about.client_streaming else request
        async with channel.stream(service, name, requests) as replies:
            return [reply async for reply in replies]
    return await channel.call(service, name, request)


async def _nothing() -> AsyncIterator[Any]:
    for item in list[Any]():
        yield item


async def check_it_goes_on(server: Server, certificates: DevCertificates) -> None:
    with trio.fail_after(60):
        await send_request(server.addresses[0], certificates.clients["viewer"])


def lines(refused: Refused) -> list[str]:
    """Assert that each record is a non-empty single line, and return the reasons."""
    for record in refused:
        assert record.reason
        assert record.text
        assert "\n" not in record.text
    return [record.reason for record in refused]


# Authentication


async def test_a_client_without_a_certificate(certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, refused):
        context = ssl.create_default_context(cafile=str(certificates.clients["viewer"].authority))
        context.set_alpn_protocols(["h2"])
        host, _, port = server.addresses[0].rpartition(":")
        stream = await trio.open_ssl_over_tcp_stream(host, int(port), ssl_context=context)
        with pytest.raises(trio.BrokenResourceError):
            await stream.receive_some()  # TLS 1.3 rejects a client only after its handshake completes
        await trio.aclose_forcefully(stream)
        await until(lambda: refused)
        assert lines(refused) == ["no_certificate"]
        await check_it_goes_on(server, certificates)


async def test_client_with_an_untrusted_ca(certificates: DevCertificates, tmp_path: Path) -> None:
    foreign = generate_dev_certificates(tmp_path, "demo", ["a"]).clients["operator"]
    mixed = attrs.evolve(foreign, authority=certificates.clients["operator"].authority)
    async with guarded(certificates) as (server, refused):
        expected = rf"the members do not trust your certificate {mixed.certificate}: unknown CA"
        with pytest.raises(Denied, match=expected):
            await send_request(server.addresses[0], mixed)
        await until(lambda: refused)
        assert lines(refused) == ["foreign_authority"]
        await check_it_goes_on(server, certificates)


async def test_server_with_an_untrusted_ca(certificates: DevCertificates, tmp_path: Path) -> None:
    foreign = generate_dev_certificates(tmp_path, "demo", ["a"]).clients["operator"]
    async with guarded(certificates) as (server, _):
        with pytest.raises(Denied, match="not trusted") as raised:
            await send_request(server.addresses[0], foreign)
        assert raised.value.reason == "foreign_authority"


async def test_a_certificate_that_has_expired(certificates: DevCertificates, tmp_path: Path) -> None:
    directory = certificates.authority.parent
    for name in ("ca.crt", "ca.key"):
        shutil.copy(directory / name, tmp_path)
    then = datetime.datetime.now(datetime.UTC) - datetime.timedelta(days=10)
    old = generate_dev_certificates(tmp_path, "demo", ["a"], days=5, now=then).clients["operator"]
    async with guarded(certificates) as (server, refused):
        with pytest.raises(Denied, match=rf"your certificate {old.certificate} has expired"):
            await send_request(server.addresses[0], old)
        await until(lambda: refused)
        assert lines(refused) == ["expired"]
        await check_it_goes_on(server, certificates)


async def test_a_certificate_that_expires_while_it_is_connected(certificates: DevCertificates) -> None:
    now = 0.0
    async with guarded(certificates, wall=lambda: now) as (server, refused):
        security = ClientSecurity(certificates.clients["viewer"], "demo")
        async with open_channel(server.addresses[0], security=security) as channel:
            await channel.call("Workflows", "Get", graft_pb2.GetRequest())
            now = 1e12
            with pytest.raises(Denied, match="expired"):
                await channel.call("Workflows", "Get", graft_pb2.GetRequest())
            assert lines(refused) == ["expired"]


async def test_certificate_without_a_graft_identity(certificates: DevCertificates, tmp_path: Path) -> None:
    """A trusted CA may also issue certificates for other purposes."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.crt"))
    trust = tmp_path / "ca.crt"
    trust.write_bytes(trust.read_bytes() + certificates.authority.read_bytes())
    leaf = authority.issue_cert("stranger.example.org")
    leaf.private_key_pem.write_to_path(str(tmp_path / "leaf.key"))
    leaf.cert_chain_pems[0].write_to_path(str(tmp_path / "leaf.crt"))
    stranger = TlsFiles(tmp_path / "leaf.crt", tmp_path / "leaf.key", certificates.authority)
    security = ServerSecurity(attrs.evolve(certificates.members["a"], authority=trust), "demo")
    async with guarded(certificates, security=security) as (server, refused):
        with pytest.raises(Denied, match=r"the certificate has 0 names of the form graft://CLUSTER/ROLE/NAME"):
            await send_request(server.addresses[0], stranger)
        await until(lambda: refused)
        assert lines(refused) == ["no_identity"]
        await check_it_goes_on(server, certificates)


async def test_a_certificate_of_another_cluster(certificates: DevCertificates, tmp_path: Path) -> None:
    directory = certificates.authority.parent
    for name in ("ca.crt", "ca.key"):
        shutil.copy(directory / name, tmp_path)
    other = generate_dev_certificates(tmp_path, "other", ["a"]).clients["operator"]
    async with guarded(certificates) as (server, refused):
        expected = rf"rejected your certificate {other.certificate}: "
        expected += "the certificate of operator is for cluster other, not demo"
        with pytest.raises(Denied, match=expected) as raised:
            await send_request(server.addresses[0], other)
        assert raised.value.reason == "foreign_cluster"
        await until(lambda: refused)
        assert lines(refused) == ["foreign_cluster"]


@pytest.mark.parametrize("cluster", ["demo", "other"])
async def test_rejected_certificate_is_not_retried(
    certificates: DevCertificates, tmp_path: Path, caplog: pytest.LogCaptureFixture, cluster: str
) -> None:
    """Regression test: retries flooded the client and member logs with misleading warnings."""
    foreign = generate_dev_certificates(tmp_path, cluster, ["a"]).clients["operator"]
    mixed = attrs.evolve(foreign, authority=certificates.clients["operator"].authority)
    async with guarded(certificates) as (server, refused):
        with trio.fail_after(60), pytest.raises(Unreachable, match="do not trust your certificate"):
            async with graft.Client(
                server.addresses[0], security=ClientSecurity(mixed), patience_seconds=600
            ) as client:
                await client.get("r")
        await until(lambda: refused)
        assert lines(refused) == ["foreign_authority"]
        assert [record.message for record in caplog.records if record.levelname != "DEBUG"] == []


async def test_tls_server_rejects_plaintext(certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, refused):
        with pytest.raises(Unreachable, match="may require TLS"):
            await send_request(server.addresses[0], None)
        assert lines(refused) == ["tls"]
        await check_it_goes_on(server, certificates)


async def test_old_tls_version_is_rejected(certificates: DevCertificates) -> None:
    strict = ServerSecurity(certificates.members["a"], "demo")
    lax = attrs.evolve(certificates.clients["viewer"], minimum_version="1.2")
    async with guarded(certificates, security=strict) as (server, refused):
        security = ClientSecurity(lax, "demo")
        security.current().maximum_version = ssl.TLSVersion.TLSv1_2
        async with open_channel(server.addresses[0], security=security, limits=QUICK) as channel:
            with pytest.raises(Unreachable):
                await channel.call("Workflows", "Get", graft_pb2.GetRequest())
        await until(lambda: refused)
        assert lines(refused) == ["tls"]


async def test_versions_and_ciphers_can_be_chosen(certificates: DevCertificates) -> None:
    cipher = "ECDHE-ECDSA-CHACHA20-POLY1305"
    files = attrs.evolve(certificates.members["a"], minimum_version="1.2", ciphers=cipher)
    async with guarded(certificates, security=ServerSecurity(files, "demo")) as (server, _):
        context = attrs.evolve(certificates.clients["viewer"], minimum_version="1.2").context(ssl.Purpose.SERVER_AUTH)
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        host, _, port = server.addresses[0].rpartition(":")
        stream = await trio.open_ssl_over_tcp_stream(host, int(port), ssl_context=context)
        await stream.do_handshake()
        assert stream.cipher()[0] == cipher
        await stream.aclose()


# Authorization


def test_every_method_declares_its_allowed_roles() -> None:
    nobody = [name for name, method in METHODS.items() if not method.callers]
    assert not nobody, f"graft.proto has no rule for {nobody}"
    assert all(allowed_roles(name) <= ROLES for name in (*METHODS, *STANDARD_METHODS))


def test_viewer_cannot_call_mutating_methods() -> None:
    assert not [name for name, method in METHODS.items() if method.mutates and "viewer" in method.callers]


def test_access_is_denied_by_default() -> None:
    assert not may_call("Workflows/Dance", ROLES)
    assert not any(may_call(method, frozenset()) for method in (*METHODS, *STANDARD_METHODS))


@pytest.mark.parametrize("role", ["viewer", "author", "operator"])
async def test_every_method_enforces_its_roles(certificates: DevCertificates, role: str) -> None:
    security = ClientSecurity(certificates.clients[role], "demo")
    async with (
        guarded(certificates) as (server, refused),
        open_channel(server.addresses[0], security=security) as channel,
    ):
        for method, about in METHODS.items():
            if about.service not in ("Cluster", "Workflows"):
                continue
            refused.clear()
            if role in about.callers:
                await call(channel, method)
                assert refused == []
                continue
            with pytest.raises(Denied):
                await call(channel, method)
            (record,) = refused
            assert (record.reason, record.identity, record.roles, record.method) == ("role", role, (role,), method)
            assert method in record.text


async def test_client_cannot_open_the_peer_stream(certificates: DevCertificates) -> None:
    node = make_node("a", certificates)
    async with guarded(certificates, peers=node.hub) as (server, refused):
        async with dialled(server, certificates.clients["operator"]) as client:
            id = client.request("/graft.v1.Raft/Exchange")
            headers = await client.headers(id)
            assert headers[b"grpc-status"] == b"7"
        assert lines(refused) == ["role"]
        assert node.received == []


async def test_caller_identity_comes_from_the_certificate(certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, _):
        reply = await send_request(server.addresses[0], certificates.clients["author"], "Workflows/List")
        assert (reply.runs[0].run_id, reply.runs[0].name) == ("author", "author")


# Malformed input


class Client:
    """A raw HTTP/2 client that can send invalid requests."""

    def __init__(self, stream: Any) -> None:
        self.stream = stream
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=True, header_encoding=None, validate_outbound_headers=False)
        )
        self.h2.initiate_connection()
        self.h2.local_settings.enable_push = 0
        self.events: list[Any] = []

    async def flush(self) -> None:
        await self.stream.send_all(self.h2.data_to_send())

    def request(self, path: str = "/graft.v1.Workflows/Get", **more: str) -> int:
        id = self.h2.get_next_available_stream_id()
        headers = {":method": "POST", ":scheme": "https", ":path": path, ":authority": "x", "te": "trailers"}
        headers |= {"content-type": "application/grpc"} | more
        self.h2.send_headers(id, [(name, value) for name, value in headers.items() if value])
        return id

    async def receive(self) -> None:
        """Process incoming data, or raise EOFError if the connection is closed."""
        data = await self.stream.receive_some(65536)
        if not data:
            raise EOFError
        self.events += self.h2.receive_data(data)
        await self.flush()

    async def headers(self, id: int) -> Any:
        """Wait for the headers that carry the call's final status."""
        await self.flush()
        with trio.fail_after(60):
            while True:
                for event in self.events:
                    headers = dict(getattr(event, "headers", None) or ())
                    if getattr(event, "stream_id", None) == id and b"grpc-status" in headers:
                        return headers
                await self.receive()

    async def wait_closed(self) -> None:
        """Wait until the server closes the connection."""
        with trio.fail_after(60):
            try:
                while True:
                    await self.receive()
            except EOFError, trio.BrokenResourceError, h2.exceptions.ProtocolError:
                pass


@asynccontextmanager
async def dialled(server: Server, files: TlsFiles | None) -> AsyncIterator[Client]:
    host, _, port = server.addresses[0].rpartition(":")
    if files is None:
        stream: Any = await trio.open_tcp_stream(host, int(port))
    else:
        context = files.context(ssl.Purpose.SERVER_AUTH)
        stream = await trio.open_ssl_over_tcp_stream(host, int(port), ssl_context=context, https_compatible=True)
        await stream.do_handshake()
    client = Client(stream)
    try:
        await client.flush()
        yield client
    finally:
        await trio.aclose_forcefully(stream)


def framed(data: bytes, *, compressed: bool = False, length: int | None = None) -> bytes:
    return struct.pack(">?I", compressed, len(data) if length is None else length) + data


BAD_REQUESTS = {
    "truncated": (framed(b"abc", length=100), b"3"),
    "no protobuf": (framed(b"\xff\xff\xff"), b"3"),
    "half a header": (b"\0\0", b"3"),
    "oversized": (framed(b"", length=1 << 31), b"8"),
    "gzip bomb": (framed(gzip.compress(b"\0" * (64 << 20)), compressed=True), b"8"),
    "no gzip": (framed(b"not gzip", compressed=True), b"3"),
    "gzip cut off": (framed(gzip.compress(b"x" * 5000)[:-9], compressed=True), b"3"),
}


@pytest.mark.parametrize(("data", "status"), BAD_REQUESTS.values(), ids=BAD_REQUESTS)
async def test_a_malformed_request(certificates: DevCertificates, data: bytes, status: bytes) -> None:
    async with guarded(certificates) as (server, refused):
        async with dialled(server, certificates.clients["viewer"]) as client:
            id = client.request()
            client.h2.send_data(id, data[:16384], end_stream=len(data) <= 16384)
            for at in range(16384, len(data), 16384):
                await client.flush()
                client.h2.send_data(id, data[at : at + 16384], end_stream=at + 16384 >= len(data))
            assert (await client.headers(id))[b"grpc-status"] == status
            # The connection still serves valid requests.
            id = client.request()
            client.h2.send_data(id, framed(b""), end_stream=True)
            assert (await client.headers(id))[b"grpc-status"] == b"0"
        assert lines(refused) == ["message"]
        assert refused[0].identity == "viewer"
        assert refused[0].method == "Workflows/Get"


async def test_a_call_without_a_request(certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, _), dialled(server, certificates.clients["viewer"]) as client:
        id = client.request()
        client.h2.end_stream(id)
        assert (await client.headers(id))[b"grpc-status"] == b"3"


async def test_zero_deadline_logs_no_exception(certificates: DevCertificates, caplog: pytest.LogCaptureFixture) -> None:
    async with guarded(certificates) as (server, _), dialled(server, certificates.clients["viewer"]) as client:
        id = client.request(**{"grpc-timeout": "0n"})
        client.h2.send_data(id, framed(b""), end_stream=True)
        assert (await client.headers(id))[b"grpc-status"] == b"4"
    assert [record for record in caplog.records if record.exc_info] == []


async def test_rejection_of_an_already_reset_stream(certificates: DevCertificates) -> None:
    """The request and its reset arrive together, and the connection must remain usable."""
    async with guarded(certificates) as (server, refused), dialled(server, certificates.clients["viewer"]) as client:
        client.h2.reset_stream(client.request("/graft.v1.Workflows/StartMany"))
        id = client.request()
        client.h2.send_data(id, framed(b""), end_stream=True)
        assert (await client.headers(id))[b"grpc-status"] == b"0"
        assert lines(refused) == ["role"]


async def test_oversized_reply_is_not_audited_as_a_client_fault(certificates: DevCertificates) -> None:
    small = attrs.evolve(QUICK, max_message_bytes=1 << 20)
    async with guarded(certificates, small) as (server, refused):
        security = ClientSecurity(certificates.clients["viewer"], "demo")
        async with open_channel(server.addresses[0], security=security) as channel:
            with pytest.raises(Rejected, match="larger than"):
                await channel.call("Workflows", "Get", graft_pb2.GetRequest(run_id="2000000"))
        assert refused == []


async def test_a_malformed_request_in_a_stream(certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, refused), dialled(server, certificates.clients["author"]) as client:
        id = client.request("/graft.v1.Workflows/StartMany")
        client.h2.send_data(id, framed(b"") + framed(b"\xff\xff"))
        assert (await client.headers(id))[b"grpc-status"] == b"3"
        assert lines(refused) == ["message"]
        assert refused[0].method == "Workflows/StartMany"


async def test_client_rejects_a_decompression_bomb(certificates: DevCertificates) -> None:
    small = attrs.evolve(QUICK, max_message_bytes=1 << 20)
    async with guarded(certificates) as (server, _):
        security = ClientSecurity(certificates.clients["viewer"], "demo")
        async with open_channel(server.addresses[0], security=security, limits=small) as channel:
            with pytest.raises(Rejected, match="gzip expand to more than"):
                await channel.call("Workflows", "Get", graft_pb2.GetRequest(run_id="4000000"))


@pytest.mark.parametrize(
    "headers",
    [{":method": "GET"}, {"content-type": "text/html"}, {"te": ""}, {"grpc-timeout": "soon"}],
    ids=["method", "content-type", "te", "timeout"],
)
async def test_headers_that_are_not_grpc(certificates: DevCertificates, headers: dict[str, str]) -> None:
    async with guarded(certificates) as (server, _):
        async with dialled(server, certificates.clients["viewer"]) as client:
            id = client.request(**headers)
            client.h2.send_data(id, framed(b""), end_stream=True)
            await client.flush()
            with trio.fail_after(60):
                while not any(getattr(event, "stream_id", None) == id for event in client.events):
                    await client.receive()
        await check_it_goes_on(server, certificates)


PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\x04\0\0\0\0\0"  # and empty settings
NOT_HTTP2 = {
    "http1": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n" + b"x" * 100,
    "noise": bytes(range(256)),
    "frame of 16 MiB": PREFACE + b"\xff" * 100,
    "headers on stream 0": PREFACE + b"\0\0\x01\x01\x05\0\0\0\0\x82",
    "bad hpack": PREFACE + b"\0\0\x03\x01\x05\0\0\0\x01\xff\xff\xff",
}


@pytest.mark.parametrize("data", NOT_HTTP2.values(), ids=NOT_HTTP2)
async def test_non_http2_client_is_dropped(data: bytes, certificates: DevCertificates) -> None:
    async with guarded(certificates) as (server, refused):
        host, _, port = server.addresses[0].rpartition(":")
        context = certificates.clients["viewer"].context(ssl.Purpose.SERVER_AUTH)
        stream = await trio.open_ssl_over_tcp_stream(host, int(port), ssl_context=context, https_compatible=True)
        await stream.send_all(data)
        await until(lambda: refused)
        assert lines(refused) == ["protocol"]
        await until(lambda: not server.connections)
        await trio.aclose_forcefully(stream)
        await check_it_goes_on(server, certificates)


@pytest.mark.parametrize("kind", ["pings", "settings", "resets", "empty data"])
async def test_control_frame_flood_is_rejected(certificates: DevCertificates, kind: str) -> None:
    limits = attrs.evolve(QUICK, max_controls=50)
    async with guarded(certificates, limits) as (server, refused):
        async with dialled(server, certificates.clients["author"]) as client:
            data_stream = client.request("/graft.v1.Workflows/StartMany")
            with trio.move_on_after(60):
                try:
                    for n in range(1000):
                        if kind == "pings":
                            client.h2.ping(b"%08d" % n)
                        elif kind == "settings":
                            client.h2.update_settings({h2.settings.SettingCodes.HEADER_TABLE_SIZE: 4096 + n})
                        elif kind == "resets":
                            client.h2.reset_stream(client.request())
                        else:
                            client.h2.send_data(data_stream, b"")
                        await client.flush()
                    await client.wait_closed()
                except trio.BrokenResourceError, h2.exceptions.ProtocolError:
                    pass
            await until(lambda: refused)
        assert lines(refused)[0] == "flood"
        await check_it_goes_on(server, certificates)


# Slow and idle clients

HASTY = attrs.evolve(
    QUICK, connect_timeout_seconds=0.3, request_seconds=0.3, stall_seconds=0.5, idle_timeout_seconds=0.3
)


async def test_silent_client_is_dropped(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        host, _, port = server.addresses[0].rpartition(":")
        silent = await trio.open_tcp_stream(host, int(port))
        await until(lambda: refused)
        assert lines(refused) == ["slow"]
        with trio.fail_after(60):
            assert await silent.receive_some() == b""
        await silent.aclose()


async def test_slow_handshake_is_dropped(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        host, _, port = server.addresses[0].rpartition(":")
        tls = Tls(certificates.clients["viewer"].context(ssl.Purpose.SERVER_AUTH), None, server_side=False)
        with pytest.raises(ssl.SSLWantReadError):
            tls.object.do_handshake()
        stream = await trio.open_tcp_stream(host, int(port))
        with trio.fail_after(60):
            try:
                for byte in tls.outgoing() * 10:
                    await stream.send_all(bytes([byte]))
                    await pause(0.02)
            except trio.BrokenResourceError:
                pass
        await stream.aclose()
        assert lines(refused) == ["slow"]
        await check_it_goes_on(server, certificates)


async def test_client_silent_after_the_tls_handshake_is_dropped(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        host, _, port = server.addresses[0].rpartition(":")
        context = certificates.clients["viewer"].context(ssl.Purpose.SERVER_AUTH)
        stream = await trio.open_ssl_over_tcp_stream(host, int(port), ssl_context=context, https_compatible=True)
        await stream.do_handshake()
        await until(lambda: refused)
        assert lines(refused) == ["slow"]
        assert refused[0].identity == "viewer"
        await until(lambda: not server.connections)
        await trio.aclose_forcefully(stream)


async def test_incomplete_request_is_dropped(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        async with dialled(server, certificates.clients["viewer"]) as client:
            id = client.request()
            client.h2.send_data(id, framed(b"x" * 10, length=1000))
            await client.flush()
            with trio.fail_after(60):
                while not any(isinstance(event, h2.events.StreamReset) for event in client.events):
                    await client.receive()
        assert lines(refused) == ["slow"]
        await until(lambda: not server._calls.running)


async def test_client_that_stops_reading_is_dropped(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        async with dialled(server, certificates.clients["viewer"]) as client:
            client.h2.increment_flow_control_window(1 << 30)
            client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
            for _ in range(4):
                id = client.request()
                client.h2.send_data(id, framed(graft_pb2.GetRequest(run_id="15000000").SerializeToString()), True)
            await client.flush()
            await until(lambda: refused)
        assert lines(refused)[0] == "stalled"
        await until(lambda: not server.connections)
        await check_it_goes_on(server, certificates)


async def test_idle_connection_is_closed_without_an_audit_record(certificates: DevCertificates) -> None:
    async with guarded(certificates, HASTY) as (server, refused):
        security = ClientSecurity(certificates.clients["viewer"], "demo")
        calm = attrs.evolve(QUICK, keepalive_interval_seconds=60)
        async with open_channel(server.addresses[0], security=security, limits=calm) as channel:
            await channel.call("Workflows", "Get", graft_pb2.GetRequest())
            await until(lambda: not server.connections)
            await channel.call("Workflows", "Get", graft_pb2.GetRequest())
        assert refused == []


@pytest.mark.slow
async def test_a_thousand_idle_connections(certificates: DevCertificates) -> None:
    limits = attrs.evolve(QUICK, max_unready=100, connect_timeout_seconds=60)
    sockets: list[socket.socket] = []
    async with guarded(certificates, limits) as (server, refused):
        host, _, port = server.addresses[0].rpartition(":")
        try:
            for n in range(1000):
                sock = socket.socket()
                sock.setblocking(False)
                sockets.append(sock)
                with pytest.raises(BlockingIOError):
                    sock.connect((host, int(port)))
                if n % 50 == 0:
                    await pause(0.01)
                if n % 250 == 0:
                    await check_it_goes_on(server, certificates)
            await until(lambda: len(refused) >= 900)
            assert len(server.connections) <= 100
            assert set(lines(refused)) == {"crowded"}
            await check_it_goes_on(server, certificates)
        finally:
            for sock in sockets:
                sock.close()


async def test_authenticated_connection_limit(certificates: DevCertificates) -> None:
    """An idle connection is evicted. If all are busy, the new one is rejected."""
    limits = attrs.evolve(QUICK, max_connections=2)
    viewer = certificates.clients["viewer"]
    async with (
        guarded(certificates, limits) as (server, refused),
        dialled(server, viewer) as first,
        dialled(server, viewer) as second,
    ):
        await until(lambda: sum(connection.is_ready for connection in server.connections) == 2)
        async with dialled(server, viewer) as third:
            await until(lambda: refused)
            assert lines(refused) == ["crowded"]
            for client in (second, third):
                client.request("/graft.v1.Workflows/Watch")
                await client.flush()
            await until(lambda: not any(connection.is_idle for connection in server.connections))
            with pytest.raises(GraftError):
                await send_request(server.addresses[0], viewer)
            assert lines(refused) == ["crowded", "crowded"]
        await first.wait_closed()


async def test_too_many_calls_on_a_server(certificates: DevCertificates) -> None:
    limits = attrs.evolve(QUICK, max_server_calls=3)
    viewer = certificates.clients["viewer"]
    async with guarded(certificates, limits) as (server, refused), dialled(server, viewer) as client:
        for _ in range(3):
            client.request()
        id = client.request()
        assert (await client.headers(id))[b"grpc-status"] == b"14"
        assert lines(refused) == ["crowded"]


# Plaintext


async def test_plaintext_is_restricted_to_loopback_by_default(caplog: pytest.LogCaptureFixture) -> None:
    for address in ("0.0.0.0:0", "[::]:0", ":0", "192.0.2.1:80", "example.org:80"):
        with pytest.raises(UsageError, match="without TLS, anyone"):
            async with open_server({}, listen=[address]):
                pass
    async with open_server({}, listen=["127.0.0.1:0"]):
        assert "no TLS" in caplog.text
    caplog.clear()
    async with open_server({}, listen=["0.0.0.0:0"], plaintext_anywhere=True):
        assert "no TLS" in caplog.text
