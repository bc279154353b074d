"""The manual's configurations of real proxies carry a request that is as long and large as a worker's."""

import os
from contextlib import ExitStack

import pytest
import trio

from graft.security.tls import ClientSecurity, ServerSecurity
from graft.transport.channel import open_channel
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import open_server
from tests.support.proxies import SECTIONS, run_proxy
from tests.support.services import make_services
from tests.support.waiting import pause, until
from tests.transport.test_calls import get

pytestmark = pytest.mark.release

SECONDS = 65  # Traefik's default limit is 60 s.
BYTES_PER_SECOND = 64 << 10


async def echo(requests, caller):
    async for request in requests:
        yield pb.AttachReply(frames=request.frames)


async def test_every_configuration_carries_a_long_and_large_request(certificates, tmp_path):
    finished = set()

    async def exchange(section, address, security):
        send, requests = trio.open_memory_channel(1)
        async with open_channel(address, security=security) as channel:
            await until(lambda: get(channel))
            async with channel.stream("Workflows", "Attach", requests) as replies:
                for _ in range(SECONDS):
                    data = os.urandom(BYTES_PER_SECOND)
                    await send.send(pb.AttachRequest(frames=data))
                    assert (await anext(replies)).frames == data
                    await pause(1)
        finished.add(section)

    services = make_services()
    services["Workflows"]["Attach"] = echo
    member = ServerSecurity(certificates.members["a"], "demo")
    author = ClientSecurity(certificates.clients["author"], "demo")
    with ExitStack() as proxies:
        async with (
            open_server(services, listen=["127.0.0.1:0"]) as plain,
            open_server(services, listen=["127.0.0.1:0"], security=member) as secure,
            trio.open_nursery() as nursery,
        ):
            for section in SECTIONS:
                has_tls = section.endswith("TCP")
                server = secure if has_tls else plain
                proxy = proxies.enter_context(run_proxy(section, tmp_path, server.addresses))
                nursery.start_soon(exchange, section, proxy.address, author if has_tls else None)
    assert len(finished) == 6
