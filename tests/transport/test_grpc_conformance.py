"""Behaviour that grpcio and host applications rely on: health, compression, metadata size, reflection, idleness."""

import subprocess
import sys
from contextlib import asynccontextmanager

import grpc
import pytest
import trio
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from graft.errors import UnknownRun
from graft.transport.proto import graft_pb2 as pb
from graft.transport.server import Health, Limits, open_server
from graft.transport.statuses import TRAILER, decode_error
from tests.support.services import make_services
from tests.support.waiting import until
from tests.transport.test_grpcio import call

in_thread = trio.to_thread.run_sync


@asynccontextmanager
async def connect(services=None, **options):
    async with open_server(services or make_services(), listen=["127.0.0.1:0"], **options) as server:
        # By default grpcio rejects metadata between 8 and 16 KiB at random.
        limits = [("grpc.max_metadata_size", 8191), ("grpc.absolute_max_metadata_size", 8192)]
        with grpc.insecure_channel(server.addresses[0], limits) as channel:
            yield server, channel


@pytest.mark.parametrize("service", ["graft.v1.Workflows", "graft.v1.Cluster"])
async def test_each_service_reports_the_health_of_the_server(service):
    health, request = Health(), HealthCheckRequest(service=service).SerializeToString()
    async with connect(health=health) as (_, channel):
        check = channel.unary_unary("/grpc.health.v1.Health/Check", None, HealthCheckResponse.FromString)
        assert (await in_thread(check, request)).status == HealthCheckResponse.SERVING
        health.set(False)
        assert (await in_thread(check, request)).status == HealthCheckResponse.NOT_SERVING


@pytest.mark.parametrize(("method", "message"), [("Get", pb.GetRequest), ("StartMany", pb.StartRequest)])
async def test_deflate_is_unimplemented(method, message):
    async with connect() as (_, channel):

        def send(run_id):
            return call(channel, "Workflows", method, message(run_id=run_id), compression=grpc.Compression.Deflate)

        await in_thread(send, "x")  # too short for grpcio to compress
        with pytest.raises(grpc.RpcError) as raised:
            await in_thread(send, "x" * 5000)
    assert raised.value.code() is grpc.StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize("character", ["x", "%", "語", "🙂"])
async def test_a_long_error_keeps_its_status(character):
    async def fail(request, caller):
        raise UnknownRun(character * 20_000, hint=character * 20_000)

    async with connect({"Workflows": {"Get": fail}}) as (_, channel):
        with pytest.raises(grpc.RpcError) as raised:
            await in_thread(call, channel, "Workflows", "Get")
    assert raised.value.code() is grpc.StatusCode.NOT_FOUND
    decoded = decode_error(dict(raised.value.trailing_metadata())[TRAILER])
    assert set(raised.value.details()) == set(decoded.message) == set(decoded.hint) == {character}


@pytest.mark.parametrize("version", ["v1", "v1alpha"])
async def test_reflection_finds_methods(version):
    requests = (ServerReflectionRequest(file_containing_symbol=f"graft.v1.Workflows.{name}") for name in ("Get", "No"))
    async with connect() as (_, channel):
        reflect = channel.stream_stream(
            f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo",
            ServerReflectionRequest.SerializeToString,
            ServerReflectionResponse.FromString,
        )
        known, unknown = await in_thread(lambda: list(reflect(requests)))
    assert known.file_descriptor_response.file_descriptor_proto == [pb.DESCRIPTOR.serialized_pb]
    assert unknown.HasField("error_response")


async def test_keepalive_pings_do_not_keep_an_idle_connection_open():
    limits = Limits(keepalive_interval_seconds=0.1, keepalive_timeout_seconds=300, idle_timeout_seconds=2)
    async with connect(limits=limits) as (server, channel):
        watch = channel.unary_stream("/grpc.health.v1.Health/Watch")(b"", wait_for_ready=True)
        await in_thread(next, watch)
        channel.subscribe(lambda _: None)  # makes grpcio answer pings between calls
        (connection,) = server.connections
        cancelled_at = trio.current_time()
        watch.cancel()
        await until(lambda: connection not in server.connections)
        assert trio.current_time() - cancelled_at >= 2


def test_importing_the_transport_keeps_the_event_loop_policy():
    program = """
import asyncio
class Policy(asyncio.DefaultEventLoopPolicy): pass
asyncio.set_event_loop_policy(policy := Policy())
asyncio.set_event_loop(loop := asyncio.new_event_loop())
import graft.platform.asyncio_bridge
assert asyncio.get_event_loop_policy() is policy
assert asyncio.get_event_loop() is loop
asyncio.run(asyncio.sleep(0))
"""
    subprocess.run([sys.executable, "-c", program], check=True)
