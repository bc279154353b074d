"""The messages between a caller and its sessions or compilers.

For a child process they are pickled. That is safe because they travel over anonymous socket pairs, between processes
that run the same code as the same user.
"""

from __future__ import annotations

import copy
import pickle
import socket
import struct
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from attrs import Factory, frozen

from graft.errors import GraftError, RunConflict, Unreachable
from graft.storage.blobs.buffers import Blobs
from graft.utilities.exception_groups import first_error

if TYPE_CHECKING:
    from graft.api.starts import Message
    from graft.plan.queueing import Queueing
    from graft.programs.exceptions import RunFailed
    from graft.use_cases.connections.location import Location

CALL: Final = b"c"  # on the control socket, along with the socket of a new connection
RETIRE: Final = b"r"  # on the control socket: exit as soon as there is no work
DISCARD: Final = b"x"  # on the control socket: close a test's store. It is echoed if the process can open another.
DETACHED: Final = b"d"  # the response to closing it, if the engine stays for the runs of other processes
NOTICE: Final = b"n"  # before that response, followed by a line for the user
IDLE_SECONDS: Final = 300.0  # without work, before an engine process or a client thread exits
READ_BYTES: Final = 1 << 18
_LENGTH: Final = struct.Struct("!Q")

ReplyKind = Literal["notice", "item", "result", "error"]
"""The kind of a reply. `result` and `error` end the call.

A request is `(call id, payload)`, and a reply `(call id, kind, payload)`. Payloads are pickled separately, so that a
bad one fails only its own call. A request without a payload cancels a wait.
"""

Deliver = Callable[[tuple[str, Any, threading.Thread | None]], object]
"""A receiver of replies: the kind (or `lost`), the payload, and the delivering thread if it is about to exit."""


class Call(NamedTuple):
    """A call of a method of `CallerSession`."""

    method: str
    arguments: tuple[Any, ...]
    keywords: dict[str, Any]
    connect_timeout_seconds: float | None
    seconds_left: float | None = None  # of the caller's `timeout`


class RunState(NamedTuple):
    """What a retry or a cancellation changes. Neither has an id, so a repeated call compares the run with this."""

    status: str
    generation: int
    parked: frozenset[str] = frozenset()  # the paths of the steps that a retry would continue
    last_event: int = 0  # read only if there are such steps


class EngineSetup(NamedTuple):
    """The first message on the control socket, and the next one after `DISCARD`.

    It has the state of the caller that a new process would inherit, which a reused one takes from here.
    """

    location: Location
    resumed_flows: set[str]
    variables: dict[str, str]
    directory: str
    import_path: list[str]


class NoResponse(TimeoutError, Unreachable):
    """A caller's `timeout` has passed while no server responded. Handlers of either base class catch it."""

    def __init__(self, message: str, address: str = "") -> None:
        Unreachable.__init__(self, message, address=address)


class NeedsEngine(Exception):
    """A client thread cannot finish a call, so the caller has to repeat it in an engine process."""


@frozen
class AliasStart:
    """The arguments of a start by alias.

    Attributes:
        new_id: The id for the run, if one is created. It stays the same when the call is repeated.
        params: The given params, without defaults, which an unfinished run must have too.
        uploads: Their payloads.
        default_digests: See `Start.default_digests`.
    """

    alias: str
    new_id: str
    params: dict[str, Any]
    uploads: Blobs
    message: Message | None
    queueing: Queueing
    context: dict[str, str] = Factory(dict)
    default_digests: dict[str, str] = Factory(dict)


@frozen
class Outputs:
    """The stored outputs of a run, and what is needed to decode them."""

    stored: Any
    payloads: Blobs
    base: Path
    uses_pickle: bool


@frozen
class Failure:
    """The error for a run without a result, and what is needed to restore its cause: only the caller has the class."""

    error: RunFailed
    exception: Any  # in stored form, or None
    base: Path


def id_conflict(run_id: str, difference: str) -> RunConflict:
    hint = f"choose another `id`, or use `graft.get_run({run_id!r})` for the existing run"
    return RunConflict(f"run {run_id} already exists with {difference}", hint=hint)


def unknown_app_warning(app: str, data: str) -> str:
    """Return the warning for a data directory that an app has not used. The default one is a relative path."""
    return (
        f"warning: no worker of the app {app} has used {Path(data).absolute()}, "
        "so the run waits until one does; if its workers use another data directory, "
        "set GRAFT_DATA or `App(data=…)` to the absolute path of that"
    )


def shut_down_error() -> GraftError:
    return GraftError("the client was shut down during this call")


def caller_error(raised: Exception) -> Exception:
    """Return the error to raise in the caller. It is a copy, since concurrent calls may share one error."""
    error = first_error(raised)
    if isinstance(error, (GraftError, TimeoutError, NeedsEngine)):
        return copy.copy(error)
    return GraftError(f"internal error in the library: {error!r}", hint="".join(traceback.format_exception(raised)))


def encode(message: object) -> bytes:
    """Return `message` as a length-prefixed frame."""
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return _LENGTH.pack(len(data)) + data


def receive_message(channel: socket.socket) -> Any | None:
    """Return the next message, or None at the end. Reading further would discard a descriptor that follows it."""
    buffer = bytearray()
    while (message := pop_message(buffer)) is None:
        size = _LENGTH.size
        if len(buffer) >= size:
            size += _LENGTH.unpack_from(buffer)[0]
        if not (data := channel.recv(size - len(buffer))):
            return None
        buffer += data
    return message


def pop_message(buffer: bytearray) -> Any | None:
    """Remove the first message from `buffer` and return it, or return None if it is incomplete."""
    if len(buffer) < _LENGTH.size or len(buffer) < (end := _LENGTH.size + _LENGTH.unpack_from(buffer)[0]):
        return None
    message = pickle.loads(buffer[_LENGTH.size : end])
    del buffer[:end]
    return message
