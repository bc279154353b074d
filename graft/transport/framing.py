"""gRPC message framing: a compression flag, a four-byte length and the payload."""

from __future__ import annotations

import struct
import zlib
from typing import Any

from google.protobuf.message import DecodeError
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from graft.transport.limits import MIB, Limits

HEADER = struct.Struct(">?I")
MAX_INFLATION = 100  # maximum compression ratio
ALWAYS_ALLOWED_BYTES = 4 * MIB  # messages up to this size are exempt from the ratio
GZIP_LEVEL = 1


def _max_inflated_size(size: int) -> int:
    """Return the size above which `size` bytes of gzip are treated as a decompression bomb."""
    return max(size * MAX_INFLATION, ALWAYS_ALLOWED_BYTES)


def inflate(data: bytes, limits: Limits, encoding: str = "gzip") -> bytes:
    """Decompress a message.

    Raises ValueError if it is invalid, OverflowError if it is too large, or NotImplementedError for an unknown
    encoding.
    """
    if encoding not in ("gzip", "identity"):
        raise NotImplementedError(f"the compression {encoding[:40]!r} is not supported; use gzip or identity")
    bound = min(limits.max_message_bytes, _max_inflated_size(len(data)))
    inflater = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)
    try:
        inflated = inflater.decompress(data, bound + 1)
    except zlib.error as error:
        raise ValueError(f"not gzip: {error}") from None
    if len(inflated) > bound or inflater.unconsumed_tail:
        raise OverflowError(f"{len(data)} bytes of gzip expand to more than {bound} bytes")
    if not inflater.eof:
        raise ValueError("the gzip data is truncated")
    return inflated


def deflate(data: bytes) -> bytes:
    deflater = zlib.compressobj(GZIP_LEVEL, zlib.DEFLATED, 16 + zlib.MAX_WBITS)
    return deflater.compress(data) + deflater.flush()


def frame(data: bytes, *, compress: bool = False) -> bytes:
    """Frame a message. Compression is skipped if it saves nothing or exceeds the maximum ratio."""
    if compress and len(deflated := deflate(data)) < len(data) <= _max_inflated_size(len(deflated)):
        return HEADER.pack(True, len(deflated)) + deflated
    return HEADER.pack(False, len(data)) + data


def check_size(size: int, limits: Limits) -> None:
    if size > limits.max_message_bytes:
        bound = limits.max_message_bytes
        raise GRPCError(Status.RESOURCE_EXHAUSTED, f"a message of {size} bytes is larger than {bound}")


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
