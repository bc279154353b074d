"""Content-Length framing of JSON-RPC messages."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final

from graft.errors import UsageError

MAX_MESSAGE_BYTES: Final = 64 << 20
MAX_HEADER_BYTES: Final = 4096
_END: Final = b"\r\n\r\n"


class FrameDecoder:
    """An incremental message decoder."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[Any]:
        """Buffer `data` and yield each complete message. Raises UsageError on malformed input."""
        self._buffer += data
        while (head := self._buffer.find(_END)) >= 0:
            start = head + len(_END)
            size = _content_length(bytes(self._buffer[:head]))
            if len(self._buffer) < start + size:
                return
            body = bytes(self._buffer[start : start + size])
            del self._buffer[: start + size]
            try:
                yield json.loads(body)
            except (ValueError, RecursionError) as error:
                raise UsageError(f"invalid JSON in an LSP message: {error}") from error
        if len(self._buffer) > MAX_HEADER_BYTES:
            raise _protocol_error()


def _content_length(head: bytes) -> int:
    for line in head.split(b"\r\n"):
        name, _, value = line.partition(b":")
        if name.strip().lower() == b"content-length" and value.strip().isdigit():
            size = int(value)
            if size <= MAX_MESSAGE_BYTES:
                return size
            raise UsageError(f"LSP message too large: {size} bytes; the limit is {MAX_MESSAGE_BYTES}")
    raise _protocol_error()


def _protocol_error() -> UsageError:
    return UsageError(
        "expected a Language Server Protocol message on standard input",
        hint="configure your editor to start `graft lsp`",
    )


def encode_frame(message: dict[str, Any]) -> bytes:
    body = json.dumps(message, ensure_ascii=False).encode("utf-8", "backslashreplace")
    return b"Content-Length: %d\r\n\r\n%s" % (len(body), body)
