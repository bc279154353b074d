"""Large file transfers between members: integrity, authorization and timeouts."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
import trio
from attrs import evolve

from graft.observability.audit import AuditRecord
from graft.security.certs import DevCertificates
from graft.security.tls import FILES, ClientSecurity, ServerSecurity, TlsFiles
from graft.storage.blobs import MemoryBlobs
from graft.transport.connections import parse_address
from graft.transport.file_stream import open_file
from graft.transport.limits import Limits
from graft.transport.server import open_server
from graft.transport.sockets import Tls, dial
from tests.support.network import QUICK
from tests.support.services import make_services
from tests.support.waiting import until


async def taken(address: str, sha256: str, files: TlsFiles, limits: Limits = QUICK) -> bytes:
    async with open_file(address, sha256, ClientSecurity(files, "demo", protocol=FILES), limits) as chunks:
        return await trio.to_thread.run_sync(b"".join, chunks)


@pytest.mark.parametrize("size", [0, 1, 3_000_000])
async def test_file_arrives_intact_and_missing_file_yields_nothing(certificates: DevCertificates, size: int) -> None:
    blobs, content = MemoryBlobs(), bytes(range(256)) * (size // 256 + 1)
    stored = blobs.put([content[:size]])
    security = ServerSecurity(certificates.members["a"], "demo")
    async with open_server(make_services(), listen=["127.0.0.1:0"], security=security, files=blobs.read) as server:
        assert await taken(server.addresses[0], stored.sha256, certificates.members["b"]) == content[:size]
        assert await taken(server.addresses[0], "0" * 64, certificates.members["b"]) == b""
        assert await taken(server.addresses[0], "../" * 30, certificates.members["b"]) == b""


async def test_file_streams_require_a_valid_member_certificate(certificates: DevCertificates) -> None:
    """Each stream occupies a thread, so only members may open one."""
    now, refused = 0.0, list[AuditRecord]()
    blobs = MemoryBlobs()
    stored = blobs.put([b"content"])
    security = ServerSecurity(certificates.members["a"], "demo")
    more: dict[str, Any] = {"files": blobs.read, "audit": refused.append, "wall": lambda: now}
    async with open_server(make_services(), listen=["127.0.0.1:0"], security=security, **more) as server:
        assert await taken(server.addresses[0], stored.sha256, certificates.members["b"]) == b"content"
        assert await taken(server.addresses[0], stored.sha256, certificates.clients["operator"]) == b""
        now = 1e12
        assert await taken(server.addresses[0], stored.sha256, certificates.members["b"]) == b""
        assert [diagnostic.reason for diagnostic in refused] == ["role", "expired"]


async def test_both_ends_time_out(certificates: DevCertificates) -> None:
    """Cover a server with a hung disk and a member that sends no request."""
    refused: list[AuditRecord] = []
    limits = evolve(QUICK, stall_seconds=0.05, connect_timeout_seconds=0.5)
    may_end = trio.Event()

    def hanging(sha256: str) -> Iterator[bytes]:
        trio.from_thread.run(may_end.wait)
        yield b""

    security = ServerSecurity(certificates.members["a"], "demo")
    more: dict[str, Any] = {"limits": limits, "files": hanging, "audit": refused.append}
    async with open_server(make_services(), listen=["127.0.0.1:0"], security=security, **more) as server:
        assert await taken(server.addresses[0], "0" * 64, certificates.members["b"], limits) == b""
        may_end.set()
        with await dial(parse_address(server.addresses[0])) as sock:
            tls = Tls(
                ClientSecurity(certificates.members["b"], "demo", protocol=FILES).current(), None, server_side=False
            )
            await tls.handshake(sock)
            await until(lambda: [diagnostic.reason for diagnostic in refused] == ["stalled"])


async def test_unauthenticated_connections_do_not_evict_a_transfer(certificates: DevCertificates) -> None:
    blobs, started, go_on = MemoryBlobs(), trio.Event(), trio.Event()
    stored = blobs.put([b"content"])

    def slowly(sha256: str) -> Iterator[bytes]:
        trio.from_thread.run_sync(started.set)
        trio.from_thread.run(go_on.wait)
        yield from blobs.read(sha256)

    chunks: list[bytes] = []
    security = ServerSecurity(certificates.members["a"], "demo")
    more: dict[str, Any] = {"limits": evolve(QUICK, max_unready=1), "files": slowly, "audit": lambda record: None}
    async with open_server(make_services(), listen=["127.0.0.1:0"], security=security, **more) as server:

        async def take() -> None:
            chunks.append(await taken(server.addresses[0], stored.sha256, certificates.members["b"], Limits()))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(take)
            await started.wait()
            for _ in range(3):
                (await dial(parse_address(server.addresses[0]))).close()
            await until(lambda: len(server.connections) == 1)
            go_on.set()
    assert chunks == [b"content"]
