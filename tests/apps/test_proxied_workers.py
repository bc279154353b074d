"""Workers behind a gRPC proxy that reloads, or that limits a request to 1 MiB as nginx does by default."""

import os
from contextlib import ExitStack

import pytest
from h2.errors import ErrorCodes
from h2.events import StreamReset
from hyperframe.frame import GoAwayFrame

import graft
from graft.transport.http2 import GraftProtocol, _Processor
from tests.apps.attached import finished, open_standalone, open_workers, result_of
from tests.apps.depot import fresh_world, world  # noqa: F401
from tests.support.matrices import release_except
from tests.support.proxies import run_proxy
from tests.support.steady_clock import steady_clock  # noqa: F401
from tests.support.waiting import until

MIB = 1 << 20

app = graft.App("reports", release="r1")


@graft.task(retry=graft.Retry(3))
async def render(size: int) -> str:
    world.events.append("render")
    return os.urandom(size).hex()


@graft.task(effect="once")
async def charge(size: int) -> str:
    world.events.append("charge")
    await world.go.wait()
    return os.urandom(size).hex()


@app.flow
async def report(size: int) -> int:
    return len(await render(size)) // 2


@app.flow
async def order(size: int) -> int:
    return len(await charge(size)) // 2


@pytest.fixture(params=release_except(["fake", "nginx"], in_ci=[0]))
def limited(request, tmp_path, monkeypatch):
    """A function that takes a member's address, and returns one at which requests end after 1 MiB."""
    receive = _Processor.process_data_received

    def receive_within_limit(processor, event):
        stream = processor.streams.get(event.stream_id)
        h2 = processor.connection.h2
        if h2.config.client_side or stream is None or stream.data_received + len(event.data) <= MIB:
            receive(processor, event)
        elif stream.closable:
            stream.data_received += len(event.data)
            stream.reset_nowait(ErrorCodes.INTERNAL_ERROR)
            processor.process(StreamReset(stream_id=stream.id))

    def limit(address):
        if request.param == "fake":
            monkeypatch.setattr(_Processor, "process_data_received", receive_within_limit)
            monkeypatch.setattr(GraftProtocol, "_deliver_direct", lambda protocol, data: data)
            return address
        nginx = run_proxy("nginx, gRPC", tmp_path, [address], {"client_max_body_size 0;": ""})
        return stack.enter_context(nginx).address

    with ExitStack() as stack:
        yield limit


async def test_a_worker_leaves_a_retired_connection_with_its_running_steps(tmp_path, monkeypatch):
    served = []

    def record(protocol, method):
        if method == "Workflows/Attach" and not protocol.h2_config.client_side:
            served.append(protocol)

    monkeypatch.setattr(GraftProtocol, "call_started", record)
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect())
        run = await member.client.start_flow("order", {"size": 1})
        await until(lambda: world.events)
        served[0].transport.write(GoAwayFrame(last_stream_id=2**31 - 1).serialize())
        await until(served[0].lost.is_set)
        world.go.set()
        assert await result_of(member.client, run) == 1
        assert world.events == ["charge"]


async def test_a_refused_result_fails_only_its_step_and_names_the_proxy(limited, tmp_path):
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(limited(member.address)))
        neighbour = await member.client.start_flow("order", {"size": 1})
        await until(lambda: world.events)
        refused = await member.client.start_flow("report", {"size": 2 * MIB})
        await until(lambda: "render" in world.events)
        world.go.set()
        run = await until(lambda: finished(member.client, refused))
        assert run.status == "failed"
        assert "too_large" in str(run.error)
        assert "proxy" in str(run.error)
        assert await result_of(member.client, neighbour) == 1
        assert world.events == ["charge", "render"]


@pytest.mark.release
async def test_a_once_step_whose_result_is_refused_is_uncertain(limited, tmp_path):
    world.go.set()
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(limited(member.address)))
        await member.client.start_flow("order", {"size": 2 * MIB})
        (item,) = await until(member.client.inbox)
        assert item.kind == "doubt"
        assert "proxy" in str(item)
        assert world.events == ["charge"]


@pytest.mark.release
async def test_results_that_exceed_the_limit_only_together_all_arrive(limited, tmp_path):
    size = MIB // 4
    # Nearly every result causes a reset, which can also cut off the flow functions of the runs before it. So there
    # are more resets than one result is allowed, but too few for a flow to exceed its `max_lost` of 10 and park.
    count = 8
    async with open_standalone(tmp_path) as member, open_workers(app, tmp_path) as workers:
        await workers.start(member.connect(limited(member.address)), max_steps=count)
        runs = [await member.client.start_flow("order", {"size": size}) for _ in range(count)]
        await until(lambda: len(world.events) == len(runs))
        world.go.set()
        assert [await result_of(member.client, run) for run in runs] == [size] * len(runs)
        assert len(world.events) == len(runs)
