"""A sole address may be a load balancer, so a connection that goes silent is followed by a second attempt."""

import pytest
import trio

from graft.client.failover import CALL_SECONDS
from graft.client.link import Link
from graft.client.streams import open_background_nursery
from graft.errors import NoQuorum, Unreachable
from graft.transport.limits import Limits
from graft.use_cases.connections.location import RETRY_SECONDS

SILENCE = Unreachable("no response", address="service:1")


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize(
    ("retry_seconds", "error", "expected"),
    [(RETRY_SECONDS, SILENCE, 2), (RETRY_SECONDS, NoQuorum("no leader"), 1), (3, SILENCE, 1), (0, SILENCE, 1)],
)
async def test_attempts_after_the_first_uses_up_the_time(autojump_clock, retry_seconds, error, expected, streams):
    channels = []

    async def attempt(channel, count):
        channels.append(channel)
        await trio.sleep(CALL_SECONDS)
        raise error

    async with open_background_nursery() as nursery:
        link = Link(["service:1"], nursery, security=None, limits=Limits(), retry_seconds=retry_seconds)
        with trio.fail_after(1000), pytest.raises(type(error)):
            await link.retry(attempt, streams=streams)
    assert len(channels) == len(set(channels)) == expected
