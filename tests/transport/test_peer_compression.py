"""Compression of the messages between members."""

import attrs
import pytest

from graft.config import load
from graft.member.server.configuration import transport_limits
from graft.raft.messages import AppendEntries
from graft.raft.records import Entry
from graft.transport.limits import MIB
from tests.support.network import QUICK, make_node, open_proxy, serving
from tests.support.waiting import until

ENABLED = {"transport.compress_replication": True}


def append(size):
    return AppendEntries("a", "b", 1, 1, 0, 0, (Entry(1, 1, 1, bytes(size)),), 0)


def sender(flags):
    return make_node("a", limits=transport_limits(load(flags=flags, host_name="a").settings))


@pytest.mark.parametrize(
    ("flags", "size", "is_compressed"),
    [
        ({}, 400_000, False),
        (ENABLED, 400_000, True),
        (ENABLED, 3000, False),
        (ENABLED, 3 * MIB, False),
        (ENABLED | {"transport.compression": "none"}, 400_000, False),
    ],
)
async def test_only_the_sender_needs_the_setting(flags, size, is_compressed):
    async with serving(sender(flags)) as a, serving(make_node("b")) as b, open_proxy(b.address) as proxy:
        a.hub.set_address("b", proxy.address)
        await until(lambda: a.is_connected("b"))
        a.hub.send(append(size))
        await until(lambda: b.received)
        assert b.received == [append(size)]
        assert (sum(map(len, proxy.seen)) < size) == is_compressed


async def test_decompression_stops_at_the_receivers_limit():
    limits = attrs.evolve(QUICK, max_message_bytes=100_000)
    async with serving(sender(ENABLED)) as a, serving(make_node("b"), limits=limits) as b:
        a.hub.set_address("b", b.address)
        await until(lambda: a.is_connected("b"))
        a.hub.send(append(MIB))
        await until(lambda: b.refused)
        assert "expand to more than 100000 bytes" in b.refused[0].text
        assert not b.received
