"""Certificate reloading, certificate file errors and hostname verification."""

from __future__ import annotations

import shutil
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from graft.errors import Denied, UsageError
from graft.security.certs import DevCertificates, generate_dev_certificates
from graft.security.tls import ClientSecurity, ServerSecurity, TlsFiles
from graft.transport.channel import Channel, open_channel
from graft.transport.proto import graft_pb2
from graft.transport.server import open_server
from tests.support.network import QUICK
from tests.support.services import make_services
from tests.transport.test_security import Refused, check_it_goes_on, guarded, send_request


def overwrite(certificates: DevCertificates, directory: Path) -> None:
    for file in certificates.authority.parent.iterdir():
        shutil.copy(file, directory)


async def test_renewed_certificates_are_loaded_without_closing_streams(tmp_path: Path) -> None:
    old = generate_dev_certificates(tmp_path / "now", "demo", ["a"])
    security = ServerSecurity(old.members["a"], "demo")
    security.contexts.check_seconds = 0
    refused: Refused = []
    async with open_server(
        make_services(), listen=["127.0.0.1:0"], security=security, limits=QUICK, audit=refused.append
    ) as server:
        address = server.addresses[0]
        async with open_channel(address, security=ClientSecurity(old.clients["viewer"], "demo")) as channel:
            request = graft_pb2.WatchRequest(run_id="forever", after=1)
            async with channel.stream("Workflows", "Watch", request) as events:
                await anext(events)
                before = ClientSecurity(attrs.evolve(old.clients["viewer"]), "demo")
                before.contexts.check_seconds = 1e9
                before.current()  # load the old files
                new = generate_dev_certificates(tmp_path / "new", "demo", ["a"])  # signed by a different CA
                overwrite(new, tmp_path / "now")
                # New connections require the new certificates.
                await send_request(address, new.clients["viewer"])
                with pytest.raises(Denied):
                    async with open_channel(address, security=before) as late:
                        await late.call("Workflows", "Get", graft_pb2.GetRequest())
                # The existing connection still serves its stream and new calls.
                assert len(server.connections) >= 1
                await channel.call("Workflows", "Get", graft_pb2.GetRequest())
                with trio.move_on_after(0.1) as scope:
                    await anext(events)
                assert scope.cancelled_caught, "the watch is still open"


async def test_mismatched_key_keeps_the_previous_certificate(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    good = generate_dev_certificates(tmp_path / "now", "demo", ["a"])
    other = generate_dev_certificates(tmp_path / "other", "demo", ["a"])
    security = ServerSecurity(good.members["a"], "demo")
    security.contexts.check_seconds = 0
    async with guarded(good, security=security) as (server, _):
        shutil.copy(other.members["a"].key, good.members["a"].key)  # the key is replaced first
        await check_it_goes_on(server, good)
        assert "keeping the previous ones" in caplog.text
        overwrite(other, tmp_path / "now")
        await check_it_goes_on(server, other)


async def test_missing_file_is_reported(tmp_path: Path) -> None:
    missing = TlsFiles(tmp_path / "a.crt", tmp_path / "a.key", tmp_path / "ca.crt")
    with pytest.raises(UsageError, match=r"a\.crt: No such file"):
        async with open_server({}, listen=["127.0.0.1:0"], security=ServerSecurity(missing)):
            pass


@asynccontextmanager
async def open_verified_channel(certificates: DevCertificates, **more: Any) -> AsyncIterator[Channel]:
    """Open a channel that verifies the server's hostname."""
    security = ClientSecurity(certificates.clients["viewer"], "demo", verify_hostname=True)
    async with (
        guarded(certificates, **more) as (server, _),
        open_channel(server.addresses[0], security=security, limits=QUICK) as channel,
    ):
        yield channel


async def test_hostname_may_have_a_trailing_dot(certificates: DevCertificates, monkeypatch: pytest.MonkeyPatch) -> None:
    """Absolute names bypass the DNS search list and are common in Kubernetes."""
    getaddrinfo = socket.getaddrinfo

    def look_up(host: str, port: int, *more: Any) -> Any:
        assert host == "localhost."
        return getaddrinfo("127.0.0.1", port, *more)

    async with guarded(certificates) as (server, _):
        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        address = f"localhost.:{server.addresses[0].rpartition(':')[2]}"
        security = ClientSecurity(certificates.clients["viewer"], "demo", verify_hostname=True)
        async with open_channel(address, security=security, limits=QUICK) as channel:
            await channel.call("Workflows", "Get", graft_pb2.GetRequest())


async def test_client_can_verify_the_hostname(certificates: DevCertificates) -> None:
    async with open_verified_channel(certificates) as channel:
        await channel.call("Workflows", "Get", graft_pb2.GetRequest())
    async with open_verified_channel(certificates, listen=["127.0.0.2:0"]) as channel:  # not in the certificate
        with pytest.raises(Denied, match="IP address mismatch"):
            await channel.call("Workflows", "Get", graft_pb2.GetRequest())
