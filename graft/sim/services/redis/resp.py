"""The Redis serialization protocol (RESP), in versions 2 and 3."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

Command = Sequence[bytes]

CHUNK_BYTES: Final = 1 << 20
_BLOBS: Final = b"$!="
_AGGREGATES: Final = b"*~>%"


class Incomplete(Exception):
    """Raised if the rest of a message has yet to arrive."""


class ErrorReply(str):
    """The text of an error that the server has returned."""

    __slots__ = ()


class Push(list[Any]):
    """A message that the server has sent without a request."""


def encode(*words: bytes | str | int) -> bytes:
    """Encode a command."""
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


def decode(data: bytes | bytearray, start: int = 0) -> tuple[Any, int]:
    """Return the value at `start`, and the offset of its end. Raises `Incomplete`, or `ValueError` for other data."""
    line_end = data.find(b"\r\n", start)
    if line_end < 0:
        raise Incomplete
    kind = bytes(data[start : start + 1])
    line = bytes(data[start + 1 : line_end])
    end = line_end + 2
    if kind == b"_" or (kind in b"$*" and line == b"-1"):
        return None, end
    if kind in _BLOBS:
        blob_end = end + int(line)
        if len(data) < blob_end + 2:
            raise Incomplete
        return bytes(data[end:blob_end]), blob_end + 2
    if kind in _AGGREGATES:
        items = []
        for _ in range(int(line) * 2 if kind == b"%" else int(line)):
            item, end = decode(data, end)
            items.append(item)
        return (Push(items) if kind == b">" else items), end  # A map is flat, as in version 2.
    return _decode_line(kind, line), end


def _decode_line(kind: bytes, line: bytes) -> Any:
    match kind:
        case b"+":
            return line
        case b"-":
            return ErrorReply(line.decode(errors="replace"))
        case b":" | b"(":
            return int(line)
        case b",":
            return float(line)
        case b"#":
            return line == b"t"
    raise ValueError(f"unknown RESP type {kind!r}")


def pairs(items: Sequence[Any]) -> list[tuple[Any, Any]]:
    """Return the keys and values of a flat map."""
    return list(zip(items[::2], items[1::2], strict=True))


class Connection:
    """A blocking connection to a server.

    Attributes:
        pushes: The messages that arrived before a reply. The owner removes them.
    """

    def __init__(self, server: socket.socket) -> None:
        self.pushes: list[Push] = []
        self._server = server
        self._buffer = bytearray()

    def exchange(self, command: Sequence[bytes | str | int]) -> tuple[Any, bytes]:
        """Send a command, and return its reply, both decoded and as it arrived. Raises `OSError`."""
        self._server.sendall(encode(*command))
        while True:
            reply, data = self.receive()
            if not isinstance(reply, Push):
                return reply, data
            self.pushes.append(reply)

    def receive(self) -> tuple[Any, bytes]:
        """Return the next message, both decoded and as it arrived."""
        while True:
            with suppress(Incomplete):
                value, end = decode(self._buffer)
                data = bytes(self._buffer[:end])
                del self._buffer[:end]
                return value, data
            if not (chunk := self._server.recv(CHUNK_BYTES)):
                raise ConnectionResetError("the server has closed the connection")
            self._buffer += chunk
