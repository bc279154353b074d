"""Starts under a rate limit are delayed, or rejected with the time to wait. They never look like an outage."""

from contextlib import asynccontextmanager

import pytest
import trio
from attrs import evolve

import graft
from graft.api.starts import Start
from graft.client import Client
from graft.errors import Rejected, Unreachable
from graft.sdk.direct.sending import Sender
from graft.transport.proto import graft_pb2 as pb
from graft.transport.rate_limits import RatePolicy
from graft.transport.statuses import encode_error
from tests.support import servers
from tests.support.servers import open_engine, open_services, plan_of

DAY_MS = 86_400_000

app = graft.App("mail")


@app.task
def send(value) -> None: ...


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """Return a function that opens the app's server. A process's check of the version takes one request of `rate`."""

    @asynccontextmanager
    async def open_server(rate, intercept=None):
        def wrap(name, handler):
            return intercept if intercept and name == "StartMany" else handler

        monkeypatch.setattr(servers, "QUICK", evolve(servers.QUICK, rates=RatePolicy(rate)))
        async with open_engine(tmp_path) as engine, open_services(engine, wrap=wrap) as address:
            monkeypatch.setenv("GRAFT_SERVER", address)
            try:
                yield address
            finally:
                await trio.to_thread.run_sync(graft.shutdown)

    return open_server


async def test_each_start_counts_once_and_a_long_delay_is_a_rejection(serve):
    async with serve((3, DAY_MS)):
        await send.aenqueue(1)
        await send.aenqueue(2)
        for _ in ("in the stream", "when it opens"):
            with pytest.raises(Rejected, match="exceeded its rate limit") as caught:
                await send.aenqueue(3)
            assert 20_000 < caught.value.retry_after <= 28_800
            assert "take effect" not in str(caught.value)


async def test_a_long_delay_in_the_stream_of_a_client_is_a_rejection(serve):
    start = Start(plan_of("graft = 1\nname = 'f'\nnodes.a.value = 1"))
    async with serve((3, DAY_MS)) as address, Client(address) as client:
        for _ in range(2):  # The check of the server is a request too.
            await client.start_run(start)
        with pytest.raises(Rejected, match="exceeded its rate limit"):
            await client.start_run(start)


async def test_a_batch_outwaits_a_limit_that_would_reject_one_start(serve, monkeypatch):
    monkeypatch.setattr("graft.sdk.direct.sending.RETRY_SECONDS", 0)
    monkeypatch.setattr("graft.sdk.direct.streams.MAX_DELAY_SECONDS", 0, raising=False)
    async with serve((2, 1000)):
        runs = await send.aenqueue_many(map(send.prepare, range(3)))
    assert [run.created for run in runs] == [True] * 3


async def test_the_wait_for_a_limit_does_not_count_towards_connect_timeout(serve, monkeypatch):
    sleep = Sender._sleep

    async def sleep_with_timeout(self, seconds):
        """Apply the timeout only at the start of the pause, so that a slow machine cannot exceed it."""
        with monkeypatch.context() as patch:
            patch.setattr(self, "_connect_timeout", 1e-6)
            self._check_limits()
        await sleep(self, seconds)

    monkeypatch.setattr(Sender, "_sleep", sleep_with_timeout)
    async with serve((1, 500)):
        assert (await send.aenqueue(1)).created


async def test_the_rejection_of_a_resent_start_says_that_it_may_take_effect(serve):
    async def lose_leader(request, caller):
        return pb.StartReply(run_id=request.run_id, error=encode_error(Rejected("no", reason="stopping")))

    async with serve((2, DAY_MS), lose_leader):
        with pytest.raises(Rejected, match=r"(?s)rate limit.*may still take effect"):
            await send.aenqueue(1)


async def test_a_start_without_a_response_says_that_it_may_take_effect(serve, monkeypatch):
    async def never(request, caller):
        await trio.sleep_forever()

    monkeypatch.setattr("graft.sdk.direct.sending.RETRY_SECONDS", 0)
    monkeypatch.setattr("graft.sdk.direct.sending.CALL_SECONDS", 0.1)
    async with serve(None, never):
        with pytest.raises(Unreachable, match=r"no response in 0.1 s\n  the call may still take effect"):
            await send.aenqueue(1)
