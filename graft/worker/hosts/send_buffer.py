"""A host's outgoing buffer. Steps may produce results faster than the member reads them."""

from __future__ import annotations

import contextlib
import socket
from collections import deque
from pathlib import Path
from typing import Final

from graft.keys.file_keys import file_key
from graft.worker.spill_file import SpilledValue, SpillFile

FULL_BYTES: Final = 4 << 20


class SendBuffer:
    """A queue of frames for a non-blocking socket. When it is full, large frames spill to a file in `directory`."""

    def __init__(self, channel: socket.socket, directory: Path | None) -> None:
        self._channel = channel
        self._buffer = bytearray()
        self._overflow = deque[bytes | SpilledValue]()
        self._file = SpillFile(directory, file_key(directory))

    def __bool__(self) -> bool:
        return bool(self._buffer or self._overflow)

    @property
    def is_full(self) -> bool:
        return bool(self._overflow) or len(self._buffer) >= FULL_BYTES

    def put(self, frame: bytes) -> None:
        if self.is_full:
            self._overflow.append(self._file.put(frame) or frame)
        else:
            self._buffer += frame

    def push(self) -> None:
        """Send as much as possible without blocking.

        An error shuts down the connection, and the member then treats the attempts as lost.
        """
        try:
            while self:
                self._refill()
                del self._buffer[: self._channel.send(self._buffer)]
        except (BlockingIOError, InterruptedError):
            pass
        except OSError:
            self._buffer.clear()
            self._overflow.clear()
            with contextlib.suppress(OSError):
                self._channel.shutdown(socket.SHUT_RDWR)

    def _refill(self) -> None:
        while self._overflow and len(self._buffer) < FULL_BYTES:
            frame = self._overflow.popleft()
            self._buffer += self._file.take(frame) if isinstance(frame, SpilledValue) else frame
