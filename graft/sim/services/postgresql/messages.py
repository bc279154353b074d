"""The messages of PostgreSQL's frontend/backend protocol, version 3."""

from __future__ import annotations

from typing import Final, NamedTuple

# From the client
BIND: Final = b"B"
CLOSE: Final = b"C"
COPY_DATA: Final = b"d"
DESCRIBE: Final = b"D"
EXECUTE: Final = b"E"
FLUSH: Final = b"H"
FUNCTION_CALL: Final = b"F"
PARSE: Final = b"P"
QUERY: Final = b"Q"
SYNC: Final = b"S"
TERMINATE: Final = b"X"

# From the server
AUTHENTICATION: Final = b"R"
BACKEND_KEY: Final = b"K"
COMMAND_COMPLETE: Final = b"C"
COPY_IN: Final = b"G"
DATA_ROW: Final = b"D"
ERROR: Final = b"E"
NOTIFICATION: Final = b"A"
PARAMETER_STATUS: Final = b"S"
READY: Final = b"Z"

LAST_RESPONSES: Final = {
    PARSE: b"1",
    BIND: b"2",
    CLOSE: b"3",
    DESCRIBE: b"Tn",
    EXECUTE: b"CIs",
    QUERY: READY,
    SYNC: READY,
    FUNCTION_CALL: READY,
}
"""The kinds of message that end the response to each kind of request, unless an error does."""

# The transaction status in a READY message
IDLE: Final = b"I"
IN_TRANSACTION: Final = b"T"
FAILED: Final = b"E"

# The codes at the start of a connection
CANCEL_REQUEST: Final = 80877102
ENCRYPTION_REQUESTS: Final = (80877103, 80877104)  # TLS and GSSAPI
SILENT_AUTHENTICATION: Final = (0, 12)  # the steps to which the client does not respond: success, and the end of SASL

QUERY_CANCELED: Final = "57014"


class Message(NamedTuple):
    kind: bytes
    body: bytes = b""

    def encode(self) -> bytes:
        return self.kind + (len(self.body) + 4).to_bytes(4) + self.body

    def strings(self, count: int) -> list[bytes]:
        """Return the null-terminated strings with which the body starts."""
        return [*self.body.split(b"\0", count), *[b""] * count][:count]

    @property
    def is_challenge(self) -> bool:
        return self.kind == AUTHENTICATION and int.from_bytes(self.body[:4]) not in SILENT_AUTHENTICATION

    @property
    def sqlstate(self) -> str:
        return next((field[1:].decode() for field in self.body.split(b"\0") if field.startswith(b"C")), "")


def take_message(buffer: bytearray, *, has_kind: bool = True) -> Message | None:
    """Remove the first message from a buffer, or return None if it is incomplete. A startup message has no kind."""
    start = has_kind + 4
    end = has_kind + max(4, int.from_bytes(buffer[has_kind:start]))
    if len(buffer) < end:
        return None
    message = Message(bytes(buffer[:has_kind]), bytes(buffer[start:end]))
    del buffer[:end]
    return message


def error(sqlstate: str, text: str, severity: str = "ERROR") -> Message:
    return Message(ERROR, f"S{severity}\0V{severity}\0C{sqlstate}\0M{text}\0\0".encode())


def query(sql: bytes) -> Message:
    return Message(QUERY, sql + b"\0")


def extended_query(sql: bytes) -> list[Message]:
    """Return the messages that execute a statement, and leave the client's unnamed statement and portal intact."""
    name = b"graft_sim\0"
    return [
        Message(CLOSE, b"S" + name),
        Message(PARSE, name + sql + b"\0" + bytes(2)),
        Message(BIND, name + name + bytes(6)),
        Message(EXECUTE, name + bytes(4)),
        Message(CLOSE, b"P" + name),
    ]
