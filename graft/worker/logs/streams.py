"""Capture of the output of Python steps.

All tasks and threads share `sys.stdout` and `sys.stderr`, so they are replaced with proxies that write to the current
step's log. Code outside steps is unaffected. Stdin is empty.

Direct writes to descriptors 1 and 2 cannot be attributed. They go to the most recently started step, or to stderr if
none is running. Calling `fileno()`, as `stdout=sys.stdout` does, returns a pipe dedicated to the step.
"""

from __future__ import annotations

import errno
import functools
import io
import os
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from types import FrameType
from typing import Any, TextIO

import trio

from graft.worker.logs.descriptors import Pipe, StandardDescriptors, duplicate_stream
from graft.worker.logs.records import capture_logging, printed
from graft.worker.python.current_step import INIT_LOCK, PythonStep, calling_step, current, running_step
from graft.worker.settings import WorkerSettings

DESCRIPTOR_SOURCE = "descriptor"
"""The log's source for output that bypassed `sys.stdout`."""


def report_blocking_step(task: trio.lowlevel.Task, frame: FrameType, seconds: float) -> None:
    """Warn in a step's log that it is blocking the event loop."""
    step = task.context.get(current)
    if step is not None and not step.is_debugged:
        location = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
        step.log.note(
            f"the step has blocked the event loop, and with it all other steps, for {seconds:.1f} s at {location}; "
            "await there, or make the step a plain `def`, which runs in a thread"
        )


class OutputCapture:
    """The owner of the stream proxies, which are installed from the first Python step until `close`."""

    def __init__(self, settings: WorkerSettings, redact: Callable[[bytes], bytes]) -> None:
        """`redact` removes the secrets of all steps from output whose writer is unknown."""
        self._enabled, self._redact = settings.capture_print, redact
        self._is_for_bundles = settings.serves_one_run  # so Graft prints no results here
        self._proxies: tuple[_Proxy, _Proxy] | None = None
        self._originals: tuple[TextIO | None, TextIO | None] = (None, None)
        self._stdin: tuple[TextIO | None, TextIO] | None = None  # the original, and our replacement
        self._open = os.open
        self._logging = ExitStack()
        self._initial: dict[str, TextIO | None] = {}  # the original `sys.__stdout__` etc.
        self._descriptors: StandardDescriptors | None = None
        self._steps: dict[PythonStep, None] = {}  # running steps, oldest first

    def attach(self, step: PythonStep) -> None:
        """Send the current task's output to a step's log."""
        current.set(step)
        if self._enabled:
            if self._proxies is None:
                self._install()
            elif self._steps and self._descriptors is not None:
                self._descriptors.restore()  # earlier output belongs to other steps
            self._steps[step] = None

    def detach(self, step: PythonStep) -> None:
        """Stop attributing the current task's output to the step."""
        current.set(None)
        if step in self._steps:
            assert self._descriptors is not None
            self._descriptors.restore()
            for pipe in step.pipes.values():
                pipe.close()
            step.pipes = {}
            del self._steps[step]
            if self._proxies is not None and not self._steps:
                sys.stdout, sys.stderr = self._proxies  # a step may have replaced them

    def drain(self) -> None:
        """Forward the pending direct writes, so that they precede what is logged next."""
        if self._descriptors is not None:
            self._descriptors.restore()

    def _install(self) -> None:
        self._originals = (sys.stdout, sys.stderr)
        out, err = duplicate_stream(sys.stdout), duplicate_stream(sys.stderr)  # before the descriptors are replaced
        self._descriptors = StandardDescriptors(self._write_unattributed)
        redact = self._redact if self._is_for_bundles else None
        self._proxies = (_Proxy(out, "out", redact), _Proxy(err, "err", redact))
        sys.stdout, sys.stderr = self._proxies
        self._stdin = (sys.stdin, os.fdopen(0, closefd=False))
        sys.stdin = self._stdin[1]
        for name, stream in (("__stdin__", sys.stdin), ("__stdout__", sys.stdout), ("__stderr__", sys.stderr)):
            self._initial[name] = getattr(sys, name)
            setattr(sys, name, stream)
        self._open = os.open
        os.open = _without_terminal(os.open)
        self._logging.enter_context(capture_logging())

    def _write_unattributed(self, stream: str, data: bytes) -> None:
        data = self._redact(data)
        if steps := list(self._steps):
            steps[-1].log.write(stream, data, DESCRIPTOR_SOURCE)
        elif self._descriptors is not None:
            self._descriptors.write("err", data)

    def close(self) -> None:
        if self._proxies is None or self._descriptors is None:
            return
        for name, proxy, before in zip(("stdout", "stderr"), self._proxies, self._originals, strict=True):
            if proxy.real is not None:
                with suppress(OSError, ValueError):
                    proxy.real.flush()
            if getattr(sys, name) is proxy:
                setattr(sys, name, before)
            if proxy.real is not None and proxy.real is not before:
                with suppress(OSError):
                    proxy.real.close()
        if self._stdin is not None and sys.stdin is self._stdin[1]:
            sys.stdin = self._stdin[0]
        for name, initial in self._initial.items():
            setattr(sys, name, initial)
        os.open = self._open
        self._logging.close()
        self._descriptors.close()
        self._proxies = self._descriptors = None


_DESCRIPTORS = {"out": 1, "err": 2}


class _Proxy(io.TextIOBase):
    """A text stream that writes to the log of the running step, or through `redact` to `real` outside of steps."""

    def __init__(self, real: TextIO | None, stream: str, redact: Callable[[bytes], bytes] | None) -> None:
        self.real, self._redact = real, redact
        self._stream = stream
        self._buffer = _BufferProxy(self)

    def write(self, text: str) -> int:
        step = calling_step()
        if step is None:
            if self.real is not None:
                safe = self._redact(text.encode(errors="replace")).decode(errors="replace") if self._redact else text
                self.real.write(safe)
            return len(text)
        if not isinstance(text, str):
            raise TypeError(f"write() argument must be str, not {type(text).__name__}")
        self._forward(step, text.encode("utf-8", "replace"))
        return len(text)

    def write_bytes(self, data: Any) -> int:
        step = calling_step()
        if step is not None:
            chunk = bytes(data)
            self._forward(step, chunk)
            return len(chunk)
        buffer = getattr(self.real, "buffer", None)
        if buffer is None:
            raise io.UnsupportedOperation("this stream only accepts text")
        buffer.write(self._redact(bytes(data)) if self._redact else data)
        return memoryview(data).nbytes

    def _forward(self, step: PythonStep, data: bytes) -> None:
        printed.value = True
        if step.is_finished and running_step() is None:  # a later step uses its thread
            os.write(_DESCRIPTORS[self._stream], data)
        else:
            step.log.write(self._stream, data)

    def writelines(self, lines: Iterable[str]) -> None:  # type: ignore[override]
        for line in lines:
            self.write(line)

    def flush(self) -> None:
        if calling_step() is None and self.real is not None:
            self.real.flush()

    def close(self) -> None:
        """Do nothing, because the stream is shared."""

    @property
    def closed(self) -> bool:
        return False

    def detach(self) -> Any:
        raise io.UnsupportedOperation("the standard streams of a step cannot be detached")

    def reconfigure(self, **options: Any) -> None:
        if calling_step() is None and self.real is not None:
            self.real.reconfigure(**options)  # type: ignore[attr-defined]

    def isatty(self) -> bool:
        return calling_step() is None and self.real is not None and self.real.isatty()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        step = calling_step()
        if step is not None:
            return _DESCRIPTORS[self._stream] if step.is_finished else descriptor_of(step, self._stream)
        if self.real is None:
            raise io.UnsupportedOperation("fileno")
        return self.real.fileno()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return "utf-8" if calling_step() is not None or self.real is None else self.real.encoding

    @property
    def errors(self) -> str | None:  # type: ignore[override]
        return "replace" if calling_step() is not None or self.real is None else self.real.errors

    @property
    def line_buffering(self) -> bool:
        return True

    @property
    def name(self) -> str:
        return "<stdout>" if self._stream == "out" else "<stderr>"

    @property
    def mode(self) -> str:
        return "w"

    @property
    def buffer(self) -> Any:
        return self._buffer


class _BufferProxy(io.BufferedIOBase):
    """The `buffer` of a proxy."""

    def __init__(self, text: _Proxy) -> None:
        self._text = text

    def write(self, data: Any) -> int:
        return self._text.write_bytes(data)

    @property
    def raw(self) -> Any:
        return self

    @property
    def name(self) -> str:
        return self._text.name

    @property
    def mode(self) -> str:
        return "wb"

    @property
    def closed(self) -> bool:
        return False

    def close(self) -> None: ...

    def flush(self) -> None:
        self._text.flush()

    def isatty(self) -> bool:
        return self._text.isatty()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._text.fileno()


def _without_terminal(open_file: Callable[..., int]) -> Callable[..., int]:
    """Wrap `os.open` to deny steps the terminal, which `getpass` would open directly and reconfigure."""

    @functools.wraps(open_file)
    def start(path: Any, *arguments: Any, **options: Any) -> int:
        if path == _TERMINAL and calling_step() is not None:
            raise OSError(errno.ENXIO, os.strerror(errno.ENXIO), path)
        return open_file(path, *arguments, **options)

    return start


_TERMINAL = "/dev/tty"


def descriptor_of(step: PythonStep, stream: str) -> int:
    """Return the descriptor of a pipe to the step's log, creating it on first use."""
    with INIT_LOCK:
        pipe = step.pipes.get(stream)
        if pipe is None:
            pipe = step.pipes[stream] = Pipe(lambda data: step.log.write(stream, data, DESCRIPTOR_SOURCE))
    return pipe.write_fd
