"""Redirection of file descriptors 0, 1 and 2 in a process that runs Python steps.

Subprocesses, C code and `os.write` bypass `sys.stdout`. Descriptors 1 and 2 are therefore replaced with pipes, and
Graft itself writes to duplicates. Descriptor 0 is /dev/null, as it is for commands.

If a step closed one of them, as `open(0).read()` does, its number could be reused for one of Graft's sockets. `open`
and `os.close` are patched to prevent this.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import io
import os
import select
import sys
import threading
from collections.abc import Callable, Iterator
from typing import IO, Any, TextIO

from graft.platform.os_functions import replace_os_function

READ_BYTES = 1 << 16

Sink = Callable[[bytes], None]


class Pipe:
    """A pipe whose data is forwarded to `sink`, by a background thread or by `drain`. Readers must hold `lock`."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self.read_fd, self.write_fd = os.pipe()
        os.set_blocking(self.read_fd, False)
        self.lock = threading.Lock()
        self._poll = select.poll()
        self._poll.register(self.read_fd, select.POLLIN)
        self._at_eof = False
        threading.Thread(target=self._run, name="graft step output", daemon=True).start()

    def drain(self) -> None:
        """Forward all data written so far. Never raises."""
        with self.lock:
            if not self._at_eof and self._poll.poll(0):  # cheaper than a failing read
                self._forward()

    def close(self) -> None:
        """Drain and close our write end. Reading continues while other processes hold it, so they never block."""
        self.drain()
        os.close(self.write_fd)

    def _forward(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while not self._at_eof:
                data = os.read(self.read_fd, READ_BYTES)
                self._at_eof = not data
                if data:
                    self._sink(data)

    def _run(self) -> None:
        poll = select.poll()
        poll.register(self.read_fd, select.POLLIN)
        while not self._at_eof:
            poll.poll()
            self.drain()
        os.close(self.read_fd)


class StandardDescriptors:
    """A redirection of the standard descriptors, which calls `sink("out" or "err", data)` until it is closed."""

    def __init__(self, sink: Callable[[str, bytes], None]) -> None:
        self._originals = {fd: os.dup(fd) for fd in (0, 1, 2) if _is_open(fd)}
        self._pipes = {1: Pipe(lambda data: sink("out", data)), 2: Pipe(lambda data: sink("err", data))}
        for fd in (0, 1, 2):
            self._redirect(fd)
        self._poll = select.poll()
        for fd in (0, 1, 2):
            self._poll.register(fd, 0)
        for pipe in self._pipes.values():
            self._poll.register(pipe.read_fd, select.POLLIN)
        self._open, self._close, self._pid = io.open, os.close, os.getpid()
        builtins.open = io.open = _DuplicatingOpen(io.open)
        replace_os_function("close", functools.wraps(os.close)(lambda fd: self._close_fd(fd)))

    def _close_fd(self, fd: int) -> None:
        """Act as `os.close`, but reopen standard descriptors, except in a fork, which may be daemonizing."""
        if fd in (0, 1, 2) and os.getpid() == self._pid and _is_open(fd):
            self._redirect(fd)
        else:
            self._close(fd)

    def _redirect(self, fd: int) -> None:
        if fd:
            os.dup2(self._pipes[fd].write_fd, fd)
            return
        null = os.open(os.devnull, os.O_RDONLY)
        if null != 0:
            os.dup2(null, 0)
            os.close(null)
        os.set_inheritable(0, True)

    def restore(self) -> None:
        """Reopen any descriptors that C code closed, and forward pending output."""
        out, err = self._pipes.values()
        with out.lock, err.lock:  # wait for the reader threads to forward what they have read
            ready = self._poll.poll(0)  # a single call, which usually finds nothing
        for fd, events in ready:
            if fd in (0, 1, 2) and events & select.POLLNVAL:
                self._redirect(fd)
        if ready:
            out.drain()
            err.drain()

    def write(self, stream: str, data: bytes) -> None:
        """Write to the original descriptor."""
        descriptor = self._originals.get(1 if stream == "out" else 2)
        with contextlib.suppress(OSError):
            while data and descriptor is not None:
                data = data[os.write(descriptor, data) :]

    def close(self) -> None:
        builtins.open = io.open = self._open
        replace_os_function("close", self._close)
        for fd in (0, 1, 2):
            if fd in self._originals:
                os.dup2(self._originals[fd], fd)
            else:
                os.close(fd)
        for pipe in self._pipes.values():
            pipe.close()
        for descriptor in self._originals.values():
            os.close(descriptor)


class _DuplicatingOpen:
    """A replacement for `open` that duplicates standard descriptors, so that closing the file leaves them open.

    It is not a function, which would become a bound method when stored as a class attribute.
    """

    def __init__(self, real: Callable[..., Any]) -> None:
        self._real = real

    def __call__(
        self,
        file: Any,
        mode: str = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
        closefd: bool = True,
        opener: Any = None,
    ) -> Any:
        if not closefd or type(file) is not int or file not in (0, 1, 2):
            return self._real(file, mode, buffering, encoding, errors, newline, closefd, opener)
        copy = os.dup(file)
        try:
            return self._real(copy, mode, buffering, encoding, errors, newline)
        except BaseException:
            os.close(copy)
            raise


@contextlib.contextmanager
def private_streams() -> Iterator[None]:
    """Move `sys.stdout` and `sys.stderr` to duplicate descriptors that steps do not write to.

    Enter this before anything, such as the live view, takes a reference to either stream.
    """
    with contextlib.ExitStack() as stack:
        for name in ("stdout", "stderr"):
            stack.enter_context(_moved(name))
        yield


@contextlib.contextmanager
def _moved(name: str) -> Iterator[None]:
    before: TextIO | None = getattr(sys, name)
    after = duplicate_stream(before)
    initial = getattr(sys, f"__{name}__")
    setattr(sys, name, after)
    if initial is before:  # used to query the terminal width
        setattr(sys, f"__{name}__", after)
    succeeded = False
    try:
        yield
        succeeded = True
    finally:
        setattr(sys, name, before)
        setattr(sys, f"__{name}__", initial)
        if after is not None and after is not before:
            with contextlib.nullcontext() if succeeded else contextlib.suppress(OSError):  # keep the first error
                _close(after)


def duplicate_stream(stream: TextIO | None) -> TextIO | None:
    """Return an equivalent stream on a duplicate descriptor, or `stream` itself if it is not on 1 or 2."""
    try:
        fd = -1 if stream is None else stream.fileno()
    except OSError, ValueError, AttributeError:
        return stream
    if stream is None or fd not in (1, 2):
        return stream
    with contextlib.suppress(OSError):
        stream.flush()
    raw = os.fdopen(os.dup(fd), "wb", -1)
    return io.TextIOWrapper(
        raw, stream.encoding, stream.errors, line_buffering=getattr(stream, "line_buffering", stream.isatty())
    )


def _close(stream: IO[Any]) -> None:
    """Flush and close a stream, even if that raises OSError. Output without a reader is discarded."""
    try:
        stream.flush()
    except OSError as error:
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, stream.fileno())
        os.close(null)
        if not isinstance(error, BrokenPipeError):
            raise
    finally:
        stream.close()


def _is_open(fd: int) -> bool:
    try:
        os.fstat(fd)
    except OSError:
        return False
    return True
