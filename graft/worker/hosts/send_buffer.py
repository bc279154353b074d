"""The frames that a worker host has not sent yet. Steps may return results faster than the member reads them."""

from __future__ import annotations

import contextlib
import socket
from collections import deque
from pathlib import Path
from typing import Final

from graft.worker.spill_file import SpilledValue, SpillFile

FULL_BYTES: Final = 4 << 20


class SendBuffer:
    """Frames for `channel`, which does not block. While it is full, large frames wait in a file in `directory`.

    It is true while it has something to send.
    """

    def __init__(self, channel: socket.socket, directory: Path | None) -> None:
        self._channel = channel
        self._next = bytearray()
        self._later = deque[bytes | SpilledValue]()
        self._file = SpillFile(directory)

    def __bool__(self) -> bool:
        return bool(self._next or self._later)

    @property
    def is_full(self) -> bool:
        return bool(self._later) or len(self._next) >= FULL_BYTES

    def put(self, frame: bytes) -> None:
        if self.is_full:
            self._later.append(self._file.put(frame) or frame)
        else:
            self._next += frame

    def push(self) -> None:
        """Send as much as the socket accepts now, in order.

        An error ends the connection, which both readers notice. The member then counts the attempts as lost.
        """
        try:
            while self:
                self._refill()
                del self._next[: self._channel.send(self._next)]
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            self._next.clear()
            self._later.clear()
            with contextlib.suppress(OSError):
                self._channel.shutdown(socket.SHUT_RDWR)

    def _refill(self) -> None:
        while self._later and len(self._next) < FULL_BYTES:
            frame = self._later.popleft()
            self._next += self._file.take(frame) if isinstance(frame, SpilledValue) else frame
