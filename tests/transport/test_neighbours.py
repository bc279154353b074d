"""Graft shares a process with other packages that define gRPC's standard services."""

import subprocess
import sys

import grpc
import pytest
import trio
from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import DescriptorProto
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from graft.transport.proto import graft_pb2
from graft.transport.server import open_server
from tests.support.services import make_services

NEIGHBOURS = "from grpc_health.v1 import health; from grpc_reflection.v1alpha import reflection"
PROGRAM = """
{before}
import graft

app = graft.App("shop")

@app.task
def job() -> int:
    {in_task}
    return 1

with app.testing():
    print(job.enqueue().result())
"""


@pytest.mark.release
@pytest.mark.parametrize(("before", "in_task"), [(NEIGHBOURS, ""), ("", NEIGHBOURS)], ids=["before", "after"])
def test_an_app_can_import_the_packages_of_grpcio(tmp_path, before, in_task):
    (tmp_path / "shop.py").write_text(PROGRAM.format(before=before, in_task=in_task))
    done = subprocess.run([sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True)
    assert done.stdout == "1\n", done.stderr


async def reflect(function):
    """Call `function` in a thread, with a pool that grpcio's client fills by reflection, and its channel."""
    async with open_server(make_services(), listen=["127.0.0.1:0"]) as server:
        with grpc.insecure_channel(server.addresses[0]) as channel:
            pool = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel))
            return await trio.to_thread.run_sync(function, pool, channel)


def definition(message):
    proto = DescriptorProto()
    message.CopyToProto(proto)
    return proto


async def test_the_standard_messages_equal_those_of_grpcio():
    expected = [health_pb2.HealthCheckRequest.DESCRIPTOR, health_pb2.HealthCheckResponse.DESCRIPTOR]
    expected += reflection_pb2.DESCRIPTOR.message_types_by_name.values()
    served = await reflect(lambda pool, _: [pool.FindMessageTypeByName(each.full_name) for each in expected])
    assert list(map(definition, served)) == list(map(definition, expected))


async def test_a_client_can_check_health_by_reflection_alone():
    def check(pool, channel):
        method = pool.FindServiceByName("grpc.health.v1.Health").methods_by_name["Check"]
        invoke = channel.unary_unary(
            "/grpc.health.v1.Health/Check", None, GetMessageClass(method.output_type).FromString
        )
        return invoke(b"").status

    assert await reflect(check) == health_pb2.HealthCheckResponse.SERVING


async def test_reflection_does_not_reveal_the_messages_of_the_program():
    with pytest.raises(KeyError):
        await reflect(lambda pool, _: pool.FindMessageTypeByName(health_pb2.HealthListRequest.DESCRIPTOR.full_name))


async def test_reflection_finds_extensions():
    def find(pool, channel):
        options = "google.protobuf.MethodOptions"
        (number,) = ProtoReflectionDescriptorDatabase(channel).FindAllExtensionNumbers(options)
        extension = {"containing_type": options, "extension_number": number}
        request = reflection_pb2.ServerReflectionRequest(file_containing_extension=extension)
        (response,) = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo(iter([request]))
        return response.file_descriptor_response.file_descriptor_proto

    assert await reflect(find) == [graft_pb2.DESCRIPTOR.serialized_pb]
