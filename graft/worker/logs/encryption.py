"""Encrypted step logs: `GRAFTLG1`, a random salt from which the file's key is derived, and the text in AES-256-CTR.

Log positions and archived segments are byte offsets, and several processes append to one file. A stream cipher keeps
both working, also for logs that were archived before encryption was enabled. It does not detect modifications.
"""

from __future__ import annotations

import fcntl
import io
import os
import time
from collections import deque
from typing import Any, BinaryIO, Final

from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, algorithms, modes

from graft.keys.cipher import derive

MAGIC: Final = b"GRAFTLG1"  # a plaintext log starts with a digit
SALT_BYTES: Final = 16
HEADER_BYTES: Final = len(MAGIC) + SALT_BYTES
BLOCK_BYTES: Final = 16
LOCK_TIMEOUT_SECONDS: Final = 10.0


def _keystream(key: bytes, header: bytes, offset: int) -> CipherContext:
    block, skip = divmod(offset, BLOCK_BYTES)
    context = Cipher(algorithms.AES(derive(key, header)), modes.CTR(block.to_bytes(BLOCK_BYTES))).encryptor()
    context.update(bytes(skip))
    return context


def _read_header(fd: int) -> bytes:
    """Return the header, or b"" if it is missing or torn."""
    header = os.pread(fd, HEADER_BYTES, 0)
    return header if len(header) == HEADER_BYTES and header.startswith(MAGIC) else b""


def is_encrypted(fd: int) -> bool:
    return bool(_read_header(fd))


def encrypt_log(key: bytes, text: bytes) -> bytes:
    """Return the content of a new log file."""
    header = MAGIC + os.urandom(SALT_BYTES)
    return header + _keystream(key, header, 0).update(text)


def decrypt_log(key: bytes, file: BinaryIO) -> BinaryIO:
    """Return a seekable view of the text, which owns `file`."""
    header = os.pread(file.fileno(), HEADER_BYTES, 0)
    if len(header) < HEADER_BYTES:  # it is being created
        file.close()
        return io.BytesIO()
    return io.BufferedReader(_Reader(key, header, file)) if header.startswith(MAGIC) else file


class _Reader(io.RawIOBase):
    def __init__(self, key: bytes, header: bytes, file: BinaryIO) -> None:
        self._key, self._header, self._file, self._position = key, header, file, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, os.fstat(self._file.fileno()).st_size - HEADER_BYTES)[whence]
        return self._position

    def readinto(self, buffer: Any) -> int:
        data = os.pread(self._file.fileno(), len(buffer), HEADER_BYTES + self._position)
        buffer[: len(data)] = _keystream(self._key, self._header, self._position).update(data)
        self._position += len(data)
        return len(data)

    def close(self) -> None:
        self._file.close()
        super().close()


class LogEncryptor:
    """An appender to one descriptor, which no other thread or process may use concurrently."""

    def __init__(self, key: bytes, fd: int) -> None:
        self._key, self._fd = key, fd
        self._context: CipherContext | None = None
        self._end = -1  # the file size at which `_context` continues
        self._pending = deque[bytes]()
        self._is_writing = False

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
        if self._context is None or size != self._end:
            if not (header := _read_header(self._fd)):  # new, or unreadable after a crash
                if size:
                    os.ftruncate(self._fd, 0)
                self._write(encrypt_log(self._key, text))
                return
            self._context = _keystream(self._key, header, size - HEADER_BYTES)
        self._end = -1
        self._write(self._context.update(text))
        self._end = size + len(text)

    def _write(self, data: bytes) -> None:
        while data:
            data = data[os.write(self._fd, data) :]
