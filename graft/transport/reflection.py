"""The gRPC server reflection service, for clients such as grpcurl.

It describes only what Graft serves. Protobuf's default pool would also reveal the messages of the program around it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Sequence
from functools import cache
from typing import Any, Final

from attrs import evolve
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pool import DescriptorPool
from grpclib.const import Status

from graft.transport.health import WATCH
from graft.transport.methods import Method
from graft.transport.proto import graft_pb2
from graft.transport.standard_protos import POOL, REFLECTION_PACKAGES, message_class

REFLECTION_METHODS: Final = tuple(
    evolve(
        WATCH,
        package=package,
        service="ServerReflection",
        name="ServerReflectionInfo",
        request=message_class(package, "ServerReflectionRequest"),
        reply=message_class(package, "ServerReflectionResponse"),
        client_streaming=True,
    )
    for package in REFLECTION_PACKAGES
)


async def reflect(
    method: Method, service_names: Sequence[str], requests: AsyncIterable[Any], caller: object
) -> AsyncGenerator[Any]:
    """Respond to each request of a call to one of `REFLECTION_METHODS`."""
    async for request in requests:
        try:
            fields = _respond(request, service_names)
        except KeyError:
            fields = _error(Status.NOT_FOUND, "not found")
        yield method.reply(**fields)


def _respond(request: Any, service_names: Sequence[str]) -> dict[str, Any]:
    """Return the fields of the response. Raises KeyError for an unknown name."""
    pool = _complete_pool()
    match request.WhichOneof("message_request"):
        case "list_services":
            return {"list_services_response": {"service": [{"name": name} for name in service_names]}}
        case "file_by_filename":
            return _file(pool.FindFileByName(request.file_by_filename))
        case "file_containing_symbol":
            return _file(_find_symbol(pool, request.file_containing_symbol))
        case "file_containing_extension":
            extension = request.file_containing_extension
            message = pool.FindMessageTypeByName(extension.containing_type)
            return _file(pool.FindExtensionByNumber(message, extension.extension_number).file)
        case "all_extension_numbers_of_type":
            message = pool.FindMessageTypeByName(request.all_extension_numbers_of_type)
            numbers = [extension.number for extension in pool.FindAllExtensions(message)]
            fields = {"base_type_name": message.full_name, "extension_number": numbers}
            return {"all_extension_numbers_response": fields}
        case _:
            return _error(Status.INVALID_ARGUMENT, "invalid argument")


def _find_symbol(pool: DescriptorPool, symbol: str) -> FileDescriptor:
    try:
        return pool.FindFileContainingSymbol(symbol)
    except KeyError:  # That lookup omits methods.
        return pool.FindMethodByName(symbol).containing_service.file


def _file(file: FileDescriptor) -> dict[str, Any]:
    return {"file_descriptor_response": {"file_descriptor_proto": [file.serialized_pb]}}


def _error(status: Status, text: str) -> dict[str, Any]:
    return {"error_response": {"error_code": status.value, "error_message": text}}


@cache
def _complete_pool() -> DescriptorPool:
    """Return the private pool with Graft's own files added. Most servers never need them."""
    _add_with_imports(graft_pb2.DESCRIPTOR)
    return POOL


def _add_with_imports(file: FileDescriptor) -> None:
    for imported in file.dependencies:
        _add_with_imports(imported)
    POOL.AddSerializedFile(file.serialized_pb)
