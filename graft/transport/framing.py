"""gRPC message framing: a compression flag, a four-byte length and the payload."""

from __future__ import annotations

import struct
import zlib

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


def describe_excess(size: int, limits: Limits) -> str:
    """Return the reason for which a message is too large, or an empty string."""
    bound = limits.max_message_bytes
    return f"a message of {size} bytes is larger than {bound}" if size > bound else ""
