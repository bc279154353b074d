"""The terminal of a replayed async flow: its redacted output, and its debugger."""

from __future__ import annotations

import pdb
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from types import FrameType
from typing import Any, Final, TextIO, cast

from graft.async_flows import current
from graft.async_flows.guards import guarding
from graft.worker.logs.redaction import Redactor

SECRETS_NOTICE: Final = "The run's secret params are readable at this prompt, and its output is not redacted."
_RUNTIME_MODULES: Final = ("graft.*", "graft_dsl.*", "asyncio.*", "contextlib", "threading")


class ReplayConsole(pdb.Pdb):
    """A debugger on the real streams of the process, which everything else reaches only through `redactor`."""

    def __init__(self) -> None:
        # With `stdout`, pdb does not put the terminal in raw mode, which only the flow's thread could end after Ctrl-C.
        super().__init__(stdout=sys.stdout, skip=_RUNTIME_MODULES, nosigint=True)
        self.redactor = Redactor(())
        self.stderr = sys.stderr
        self.has_quit = False
        self._has_warned = False

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Redact all output and keep it apart from the report, and take over breakpoints."""
        stream = cast("TextIO", _RedactedStream(self))
        original = pdb.set_trace
        pdb.set_trace = self._stop_at_breakpoint
        try:
            with redirect_stdout(stream), redirect_stderr(stream):
                yield
        finally:
            pdb.set_trace = original

    def _stop_at_breakpoint(self, *, header: str | None = None, **options: Any) -> None:
        loop = current.running.get()
        # The `finally` blocks of a flow that is being unloaded are no part of its run.
        if not (self.has_quit or (loop is not None and loop.is_draining)):
            if header is not None:
                self.message(header)
            self.set_trace(sys._getframe(1), **options)

    def interaction(self, frame: FrameType | None, traceback: Any) -> None:
        # What the user types is no effect of the flow.
        with guarding(None), redirect_stdout(cast("TextIO", self.stdout)), redirect_stderr(self.stderr):
            if self.redactor and not self._has_warned:
                self._has_warned = True
                self.message(SECRETS_NOTICE)
            super().interaction(frame, traceback)
        self.has_quit = self.quitting


class _RedactedStream:
    """Standard error, for the flow's prints and the app's log handlers."""

    def __init__(self, console: ReplayConsole) -> None:
        self._console = console

    def write(self, text: str) -> int:
        self._console.stderr.write(self._console.redactor.excerpt(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._console.stderr, name)
