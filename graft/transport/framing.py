"""gRPC message framing: a compression flag, a four-byte length and the payload.

grpclib supports neither compression nor a size limit, so `grpclib_adapter` substitutes these functions for its own.
They fall back to the originals for streams that do not belong to Graft.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Sequence
from typing import Any

import grpclib.stream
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


def decode(data: bytes, stream: Any, codec: Any, message_type: Any, *, compressed: bool) -> Any:
    """Decode the payload of a frame. Raises GRPCError."""
    try:
        return codec.decode(inflate(data, stream.limits, stream.encoding) if compressed else data, message_type)
    except NotImplementedError as error:
        raise GRPCError(Status.UNIMPLEMENTED, str(error)) from None
    except OverflowError as error:
        raise GRPCError(Status.RESOURCE_EXHAUSTED, str(error)) from None
    except (ValueError, DecodeError) as error:
        raise GRPCError(Status.INVALID_ARGUMENT, f"not a valid {message_type.DESCRIPTOR.name}: {error}") from None


async def recv_message(stream: Any, codec: Any, message_type: Any) -> Any:
    limits: Limits | None = getattr(stream, "limits", None)
    if limits is None:
        return await grpclib.stream.recv_message(stream, codec, message_type)
    try:
        header = await stream.recv_data(5)
        if not header:
            return None
        compressed, length = HEADER.unpack(header)
        check_size(length, limits)
        data = await stream.recv_data(length)
    except AssertionError:  # grpclib raises this when the stream ends inside a message
        raise GRPCError(Status.INVALID_ARGUMENT, "the message is truncated") from None
    return decode(data, stream, codec, message_type, compressed=compressed)


async def send_message(stream: Any, codec: Any, message: Any, message_type: Any, *, end: bool = False) -> None:
    limits: Limits | None = getattr(stream, "limits", None)
    if limits is None:
        return await grpclib.stream.send_message(stream, codec, message, message_type, end=end)
    data = codec.encode(message, message_type)
    await stream.send_data(encode(data, limits, may_compress=stream.accepts_gzip), end_stream=end)


async def send_many(stream: Any, messages: Sequence[Any]) -> None:
    """Send several messages in one write. Raises GRPCError if one is too large."""
    payloads = (message.SerializeToString() for message in messages)
    frames = [encode(payload, stream.limits, may_compress=stream.accepts_gzip) for payload in payloads]
    await stream.send_data(b"".join(frames))
