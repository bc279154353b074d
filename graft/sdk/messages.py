"""The messages between a host and its children.

They are pickled. That is safe because they travel over anonymous socket pairs, between processes that run the same
code as the same user.
"""

from __future__ import annotations

import pickle
import struct
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal

from attrs import frozen

if TYPE_CHECKING:
    from graft.api.starts import Message
    from graft.plan.queueing import Queueing
    from graft.programs.exceptions import RunFailed

CALL: Final = b"c"  # on the control socket, along with the socket of a new connection
RETIRE: Final = b"r"  # on the control socket: exit as soon as there is no work
DETACHED: Final = b"d"  # the response to closing it, if the engine stays for the runs of other processes
NOTICE: Final = b"n"  # before that response, followed by a line for the user
READ_BYTES: Final = 1 << 18
_LENGTH: Final = struct.Struct("!Q")

ReplyKind = Literal["notice", "item", "result", "error"]
"""The kind of a reply. `result` and `error` end the call.

A request is `(call id, payload)`, and a reply `(call id, kind, payload)`. Payloads are pickled separately, so that a
bad one fails only its own call. A request without a payload cancels a wait.
"""


@frozen
class AliasStart:
    """The arguments of a start by alias.

    Attributes:
        new_id: The id for the run, if one is created. It stays the same when the call is repeated.
        params: The given params, without defaults, which an unfinished run must have too.
        uploads: The directory with their payloads.
    """

    alias: str
    new_id: str
    params: dict[str, Any]
    uploads: Path
    message: Message | None
    queueing: Queueing


@frozen
class Outputs:
    """The stored outputs of a run, and what is needed to decode them."""

    stored: Any
    payloads: Path
    base: Path
    uses_pickle: bool


@frozen
class Failure:
    """The error for a run without a result, and what is needed to restore its cause: only the host has the class."""

    error: RunFailed
    exception: Any  # in stored form, or None
    base: Path


def create_transfer_directory(path: Path) -> None:
    """Create the directory for the payloads of a call, which only this user can read. A repeated call finds it."""
    path.mkdir(mode=0o700, exist_ok=True)


def encode(message: object) -> bytes:
    """Return `message` as a length-prefixed frame."""
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return _LENGTH.pack(len(data)) + data


def pop_message(buffer: bytearray) -> Any | None:
    """Remove the first message from `buffer` and return it, or return None if it is incomplete."""
    if len(buffer) < _LENGTH.size or len(buffer) < (end := _LENGTH.size + _LENGTH.unpack_from(buffer)[0]):
        return None
    message = pickle.loads(buffer[_LENGTH.size : end])
    del buffer[:end]
    return message
