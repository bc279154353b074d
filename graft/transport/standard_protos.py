"""The messages and services of gRPC's health and reflection protocols, in a private descriptor pool.

Generated code registers its names in protobuf's default pool, which takes each name once per process. A program that
also imports `grpcio-health-checking` or `grpcio-reflection` would then fail with "duplicate symbol". So these small,
stable protocols are declared here instead. A test compares them with grpcio's.
"""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from graft.transport.headers import HEALTH_PACKAGE

REFLECTION_PACKAGES: Final = ("grpc.reflection.v1", "grpc.reflection.v1alpha")

POOL: Final = DescriptorPool()

_SCALARS: Final = {
    "bytes": FieldDescriptorProto.TYPE_BYTES,
    "int32": FieldDescriptorProto.TYPE_INT32,
    "string": FieldDescriptorProto.TYPE_STRING,
}


def message_class(package: str, name: str) -> Any:
    """Return the class of a message in the private pool."""
    return GetMessageClass(POOL.FindMessageTypeByName(f"{package}.{name}"))


def _field(kind: str, name: str, number: int, *, repeated: bool = False, in_oneof: bool = False) -> dict[str, Any]:
    """Describe a field. `kind` is a scalar type, a message of the same file, or `Message.Enum`."""
    label = FieldDescriptorProto.LABEL_REPEATED if repeated else FieldDescriptorProto.LABEL_OPTIONAL
    field: dict[str, Any] = {"name": name, "number": number, "label": label}
    if kind in _SCALARS:
        field["type"] = _SCALARS[kind]
    else:
        field["type"] = FieldDescriptorProto.TYPE_ENUM if "." in kind else FieldDescriptorProto.TYPE_MESSAGE
        field["type_name"] = kind
    if in_oneof:
        field["oneof_index"] = 0
    return field


def _message(name: str, *fields: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"name": name, "field": fields, **more}


def _add_file(package: str, service: dict[str, Any], messages: list[dict[str, Any]]) -> None:
    name = f"{package.replace('.', '/')}/{package.split('.')[1]}.proto"
    file = FileDescriptorProto(name=name, package=package, syntax="proto3", service=[service], message_type=messages)
    # Clients of reflection expect fully qualified names, as protoc writes them.
    for message in file.message_type:
        for field in message.field:
            if field.type_name:
                field.type_name = f".{package}.{field.type_name}"
    for method in file.service[0].method:
        method.input_type = f".{package}.{method.input_type}"
        method.output_type = f".{package}.{method.output_type}"
    POOL.AddSerializedFile(file.SerializeToString())


def _add_health() -> None:
    statuses = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")
    values = [{"name": name, "number": number} for number, name in enumerate(statuses)]
    messages = [
        _message("HealthCheckRequest", _field("string", "service", 1)),
        _message(
            "HealthCheckResponse",
            _field("HealthCheckResponse.ServingStatus", "status", 1),
            enum_type=[{"name": "ServingStatus", "value": values}],
        ),
    ]
    types = {"input_type": "HealthCheckRequest", "output_type": "HealthCheckResponse"}
    methods = [{"name": "Check", **types}, {"name": "Watch", "server_streaming": True, **types}]
    _add_file(HEALTH_PACKAGE, {"name": "Health", "method": methods}, messages)


def _add_reflection(package: str) -> None:
    messages = [
        _message(
            "ServerReflectionRequest",
            _field("string", "host", 1),
            _field("string", "file_by_filename", 3, in_oneof=True),
            _field("string", "file_containing_symbol", 4, in_oneof=True),
            _field("ExtensionRequest", "file_containing_extension", 5, in_oneof=True),
            _field("string", "all_extension_numbers_of_type", 6, in_oneof=True),
            _field("string", "list_services", 7, in_oneof=True),
            oneof_decl=[{"name": "message_request"}],
        ),
        _message("ExtensionRequest", _field("string", "containing_type", 1), _field("int32", "extension_number", 2)),
        _message(
            "ServerReflectionResponse",
            _field("string", "valid_host", 1),
            _field("ServerReflectionRequest", "original_request", 2),
            _field("FileDescriptorResponse", "file_descriptor_response", 4, in_oneof=True),
            _field("ExtensionNumberResponse", "all_extension_numbers_response", 5, in_oneof=True),
            _field("ListServiceResponse", "list_services_response", 6, in_oneof=True),
            _field("ErrorResponse", "error_response", 7, in_oneof=True),
            oneof_decl=[{"name": "message_response"}],
        ),
        _message("FileDescriptorResponse", _field("bytes", "file_descriptor_proto", 1, repeated=True)),
        _message(
            "ExtensionNumberResponse",
            _field("string", "base_type_name", 1),
            _field("int32", "extension_number", 2, repeated=True),
        ),
        _message("ListServiceResponse", _field("ServiceResponse", "service", 1, repeated=True)),
        _message("ServiceResponse", _field("string", "name", 1)),
        _message("ErrorResponse", _field("int32", "error_code", 1), _field("string", "error_message", 2)),
    ]
    method = {
        "name": "ServerReflectionInfo",
        "input_type": "ServerReflectionRequest",
        "output_type": "ServerReflectionResponse",
        "client_streaming": True,
        "server_streaming": True,
    }
    _add_file(package, {"name": "ServerReflection", "method": [method]}, messages)


_add_health()
for _package in REFLECTION_PACKAGES:
    _add_reflection(_package)
