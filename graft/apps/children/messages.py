"""The protocol between a worker and a child: the attempts of `wire`, with logs and timers, over a socket pair.

It has no versions, because a worker refuses a child with another version of Graft.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

import msgspec

from graft.use_cases.connections.location import Location
from graft.worker.assignment import Timer
from graft.worker.hosts import app_wire, wire

READ_BYTES: Final = 1 << 16


class Setup(wire.Message, frozen=True):
    """The parent's first message, and its only one until the child is `Ready`."""

    target: str
    lifespan: str | None
    import_path: tuple[str, ...]
    location: Location
    release: str
    code_digest: str
    file_dir: Path | None = None  # the blob store, which the children share with the parent


class KeepResult(wire.Message, frozen=True):
    """A notice that the `Cancel` that follows must not discard the result of a function that never sees it."""

    number: int


class StartFailed(wire.Message, frozen=True):
    reason: str


class TimerStarted(wire.Message, frozen=True):
    """A notice that an attempt's timeout, or the time until its next heartbeat, counts from now."""

    number: int
    timer: Timer


class RunWait(wire.Message, frozen=True):
    """A notice that an attempt's code starts or stops waiting for another run."""

    number: int
    is_waiting: bool


ParentMessage = Setup | wire.DefineNode | wire.ForgetNode | wire.Start | KeepResult | wire.Cancel | wire.CacheResponse
ChildMessage = (
    wire.Ready
    | wire.Settled
    | wire.Heartbeat
    | wire.Chunks
    | wire.CacheRequest
    | wire.Waiting
    | app_wire.Log
    | StartFailed
    | TimerStarted
    | RunWait
)

FROM_PARENT: msgspec.msgpack.Decoder[ParentMessage] = msgspec.msgpack.Decoder(
    ParentMessage, dec_hook=lambda _, name: Path(os.fsdecode(name))
)
FROM_CHILD: msgspec.msgpack.Decoder[ChildMessage] = msgspec.msgpack.Decoder(ChildMessage)
