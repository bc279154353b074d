"""The framed messages of a call on a grpclib connection, where a bad one becomes a gRPC status."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import DecodeError
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.transport.framing import HEADER, describe_excess, frame, inflate
from graft.transport.limits import Limits


def check_size(size: int, limits: Limits) -> None:
    if problem := describe_excess(size, limits):
        raise GRPCError(Status.RESOURCE_EXHAUSTED, problem)


def encode(data: bytes, limits: Limits, *, may_compress: bool) -> bytes:
    """Frame a serialized message. Raises GRPCError if it is too large."""
    check_size(len(data), limits)
    return frame(data, compress=may_compress and limits.compresses(len(data)))


def take_payload(buffer: bytearray, limits: Limits, encoding: str) -> bytes | None:
    """Remove the first message from `buffer` and decompress it, or return None if it is incomplete.

    Raises GRPCError. A message that is too large is rejected as soon as its length is known.
    """
    if len(buffer) < HEADER.size:
        return None
    compressed, length = HEADER.unpack_from(buffer)
    check_size(length, limits)
    end = HEADER.size + length
    if len(buffer) < end:
        return None
    payload = bytes(memoryview(buffer)[HEADER.size : end])
    del buffer[:end]
    try:
        return inflate(payload, limits, encoding) if compressed else payload
    except NotImplementedError as error:
        raise GRPCError(Status.UNIMPLEMENTED, str(error)) from None
    except OverflowError as error:
        raise GRPCError(Status.RESOURCE_EXHAUSTED, str(error)) from None
    except ValueError as error:
        raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from None


def decode(payload: bytes, codec: Any, message_type: Any) -> Any:
    """Parse a message. Raises GRPCError."""
    try:
        return codec.decode(payload, message_type)
    except (ValueError, DecodeError) as error:
        raise GRPCError(Status.INVALID_ARGUMENT, f"not a valid {message_type.DESCRIPTOR.name}: {error}") from None
