"""Actions that a `Replica` returns to its driver, to be executed immediately and in order."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from graft.errors import StorageError
from graft.raft import effects as fx
from graft.raft.messages import Message


class SendMessages(msgspec.Struct, frozen=True):
    """Messages to send now. Any state that they vouch for is durable."""

    messages: Sequence[Message]


class BlockingCall(msgspec.Struct, frozen=True, eq=False):
    """A call to `run` in a thread, followed by `done(result)` or, on a StorageError, `failed(error)`."""

    run: Callable[[], Any]
    done: Callable[[Any], None]
    failed: Callable[[StorageError], None]


class ReportStarved(msgspec.Struct, frozen=True):
    """A notice that the event loop stalled for `seconds`."""

    seconds: float


Action = SendMessages | BlockingCall | ReportStarved | fx.ReportRole | fx.ReportForgotten | fx.Stop
