"""Encrypted step logs: a header, from which the file's key is derived, and one or more frames per write::

    header  `GRAFTLG2`, key id, salt
    frame   marker, text offset (u64), text length (u16), random nonce, text in AES-256-GCM

Log positions and archived segments are offsets in the text, which readers find by bisection. They skip whatever is not
an authentic frame, so a torn write needs no repair. One keystream per file was rejected: logs are not synced, so a
power failure can shorten one, and the next attempt would encrypt different text at the same position.
"""

from __future__ import annotations

import fcntl
import io
import os
import struct
import time
from bisect import bisect_right
from collections import deque
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from graft.security.keys.cipher import ID_BYTES, NONCE_BYTES, TAG_BYTES, derive, key_id

MAGIC: Final = b"GRAFTLG2"  # a plaintext log starts with a digit
SALT_BYTES: Final = 16
HEADER_BYTES: Final = len(MAGIC) + ID_BYTES + SALT_BYTES
_MARKER: Final = b"\xffLOG"
_PREFIX: Final = struct.Struct(f">{len(_MARKER)}sQH{NONCE_BYTES}s")
FRAME_OVERHEAD_BYTES: Final = _PREFIX.size + TAG_BYTES
BLOCK_BYTES: Final = 4096  # the unit of searches, and the most text in a frame
LOCK_TIMEOUT_SECONDS: Final = 10.0
FOREIGN_NOTICE: Final = b"this log was encrypted with the keys of another data directory\n"


class _Frame(NamedTuple):
    offset: int
    text: bytes


class _Frames:
    """The frames of the file with this header."""

    def __init__(self, key: bytes, header: bytes) -> None:
        self._cipher = AESGCM(derive(key, header))

    def encrypt(self, offset: int, text: bytes) -> bytes:
        frames = []
        for start in range(0, len(text), BLOCK_BYTES):
            chunk, nonce = text[start : start + BLOCK_BYTES], os.urandom(NONCE_BYTES)
            prefix = _PREFIX.pack(_MARKER, offset + start, len(chunk), nonce)
            frames.append(prefix + self._cipher.encrypt(nonce, chunk, prefix))
        return b"".join(frames)

    def text_size(self, fd: int) -> int:
        for block in reversed(_blocks(fd)):
            if frames := list(self._scan(fd, range(block, block + 1))):
                return frames[-1].offset + len(frames[-1].text)
        return 0

    def read(self, fd: int, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of text. Damaged frames become a line of question marks, to preserve offsets."""
        blocks, text, beyond = _blocks(fd), bytearray(), _Frame(offset + 1, b"")
        after = bisect_right(blocks, offset, lo=1, key=lambda at: next(self._scan(fd, blocks[at:]), beyond).offset)
        for frame in self._scan(fd, blocks[after - 1 :]):
            if (gap := frame.offset - offset - len(text)) > 0:
                text += b"?" * min(gap - 1, size) + b"\n"
            text += frame.text[max(0, -gap) :]
            if len(text) >= size:
                break
        return bytes(text[:size])

    def _scan(self, fd: int, blocks: range) -> Iterator[_Frame]:
        """Yield the authentic frames that start in `blocks`."""
        for block in blocks:
            data, start = os.pread(fd, 2 * BLOCK_BYTES + FRAME_OVERHEAD_BYTES, block * BLOCK_BYTES), -1
            while 0 <= (start := data.find(_MARKER, start + 1)) < BLOCK_BYTES:
                body = start + _PREFIX.size
                try:
                    _, offset, length, nonce = _PREFIX.unpack_from(data, start)
                    text = self._cipher.decrypt(nonce, data[body : body + length + TAG_BYTES], data[start:body])
                except struct.error, InvalidTag:
                    continue
                yield _Frame(offset, text)


def _blocks(fd: int) -> range:
    return range(-(-os.fstat(fd).st_size // BLOCK_BYTES))


def is_encrypted(fd: int) -> bool:
    return os.pread(fd, len(MAGIC), 0) == MAGIC


def _open_frames(key: bytes, header: bytes) -> _Frames | None:
    return _Frames(key, header) if len(header) == HEADER_BYTES and header.startswith(MAGIC + key_id(key)) else None


def encrypt_log(key: bytes, text: bytes) -> bytes:
    """Return the content of a new log file."""
    header = MAGIC + key_id(key) + os.urandom(SALT_BYTES)
    return header + _Frames(key, header).encrypt(0, text)


def decrypt_log(key: bytes, file: BinaryIO) -> BinaryIO:
    """Return a seekable view of the text, which owns `file`."""
    header = os.pread(file.fileno(), HEADER_BYTES, 0)
    if frames := _open_frames(key, header):
        return io.BufferedReader(_Reader(frames, file))
    if header[:1].isdigit():
        return file
    file.close()
    return io.BytesIO(FOREIGN_NOTICE if len(header) == HEADER_BYTES and header.startswith(MAGIC) else b"")


class _Reader(io.RawIOBase):
    """The text as it was when the file was opened, so that a frame in progress is never mistaken for damage."""

    def __init__(self, frames: _Frames, file: BinaryIO) -> None:
        self._frames, self._file, self._position = frames, file, 0
        self._size = frames.text_size(file.fileno())

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self._size)[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        size = min(len(buffer), self._size - self._position)
        data = self._frames.read(self._file.fileno(), self._position, size) if size > 0 else b""
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)

    def close(self) -> None:
        self._file.close()
        super().close()


class LogEncryptor:
    """An appender to one descriptor, which no other thread or process may use concurrently."""

    def __init__(self, key: bytes, fd: int) -> None:
        self._key, self._fd = key, fd
        self._frames: _Frames | None = None
        self._file_size = self._text_size = 0  # after this appender's last write
        self._pending = deque[bytes]()
        self._is_writing = False

    @staticmethod
    def stored_size(text: bytes) -> int:
        """Return the disk space that appending `text` takes."""
        return len(text) + -(-len(text) // BLOCK_BYTES) * FRAME_OVERHEAD_BYTES

    def append(self, text: bytes) -> None:
        """Append text. Raises OSError."""
        self._pending.append(text)
        while self._pending and not self._is_writing:  # a finalizer or signal handler may print during a write
            try:
                self._is_writing = True
                self._lock()
                self._append(self._pending.popleft() if self._pending else b"")
            finally:
                fcntl.flock(self._fd, fcntl.LOCK_UN)
                self._is_writing = False

    def _lock(self) -> None:
        """Keep the file's size constant. Time out, because a stopped process may hold the lock."""
        deadline = time.monotonic() + LOCK_TIMEOUT_SECONDS
        while True:
            try:
                return fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.001)

    def _append(self, text: bytes) -> None:
        size = os.fstat(self._fd).st_size
        offset = self._text_size
        if self._frames is None or size != self._file_size:
            header = os.pread(self._fd, HEADER_BYTES, 0)
            self._frames = _open_frames(self._key, header)
            if self._frames is None:  # new, unreadable, or copied from a plaintext directory
                earlier = os.pread(self._fd, size, 0) if header[:1].isdigit() else b""
                if size:
                    os.ftruncate(self._fd, 0)
                self._write(encrypt_log(self._key, earlier + text))
                return
            offset = self._frames.text_size(self._fd)
        self._write(data := self._frames.encrypt(offset, text))
        self._file_size, self._text_size = size + len(data), offset + len(text)

    def _write(self, data: bytes) -> None:
        while data:
            data = data[os.write(self._fd, data) :]
