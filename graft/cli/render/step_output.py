"""Streaming of step output while a run is in progress.

Lines are read from the logs only as fast as they can be displayed, so a slow reader neither blocks steps nor causes
buffering. In grouped mode, a step's output is printed when it finishes, to avoid interleaving.
"""

from __future__ import annotations

import math
import select
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import IO, Any, Final

import trio

from graft.api.json_records import walk_steps
from graft.api.logs import LogLine, is_restart_marker
from graft.api.protocol import Service
from graft.api.runs import EventView, RunView
from graft.api.timestamps import iso
from graft.cli.render.github_groups import group
from graft.cli.render.terminal import note
from graft.errors import GraftError
from graft.platform.terminal import is_debugging
from graft.statuses import FINAL
from graft.use_cases.explanations.step_details import GROUP_LINES, last_lines

PIPE_BUFFER_BYTES: Final = 4096
"""The number of bytes that a writable pipe accepts without blocking."""


class OutputQueue:
    """A queue of lines for `stream`. `write` receives batches of lines without their terminators.

    A slow reader or a suspended terminal would block a write and stall the run. Lines are therefore queued, and written
    several times per second while the stream is writable.
    """

    def __init__(self, stream: IO[Any] | None, write: Callable[[Sequence[str]], None]) -> None:
        self._stream, self._write = stream, write
        self._lines: deque[str] = deque()

    def add(self, line: str) -> None:
        self._lines.append(line)

    def flush_nowait(self) -> None:
        """Write as many lines as possible without blocking."""
        while self._lines and is_writable(self._stream):
            lines = [self._lines.popleft()]
            size = len(lines[0].encode(errors="replace"))
            while self._lines and (size := size + 1 + len(self._lines[0].encode(errors="replace"))) < PIPE_BUFFER_BYTES:
                lines.append(self._lines.popleft())
            self._write(lines)

    def finish(self) -> None:
        """Write the remaining lines, blocking if necessary."""
        lines = list(self._lines)
        self._lines.clear()
        if lines:
            self._write(lines)


def is_writable(stream: IO[Any] | None) -> bool:
    """Return whether a small write to `stream` would neither block nor disturb a debugger's prompt."""
    try:
        return stream is None or (bool(select.select((), (stream,), (), 0)[1]) and not is_debugging(stream.fileno()))
    except OSError, ValueError:  # closed or not a real file; the write reports any error
        return True


BATCH, BATCH_CHARACTERS = 64, 2000  # output between backpressure checks
POLL_SECONDS = 0.02
DRAIN_SECONDS = 5.0  # time to wait for the final lines from unresponsive members

Show = Callable[[list[LogLine]], Awaitable[None]]
ShowGroup = Callable[[str, list[LogLine], int], None]
"""A callback that takes a step's path, its last lines and the number of omitted lines."""


class StepOutput:
    """The output of a run, starting at `since` (Unix milliseconds)."""

    def __init__(self, engine: Service, run_id: str, since: int | None, show: Show) -> None:
        self._engine, self._run_id, self._show = engine, run_id, show
        self._since = iso(since) or ""
        self._shown: dict[str, int] = {}  # lines consumed per step
        self._seen_all = trio.Event()
        self._timeout = trio.CancelScope()  # bounds the wait for unresponsive members

    def handle_event(self, event: EventView) -> None:
        """Handle an event of the run."""

    async def follow(self) -> None:
        """Stream lines until the run finishes."""
        with suppress(GraftError, OSError):
            await self._read(follow=True)
        self._seen_all.set()

    async def wait(self) -> None:
        """Wait, with a timeout, for the final lines of a finished run."""
        with self._start_timeout():
            await self._seen_all.wait()

    async def finish(self, view: RunView) -> None:
        """Show the remaining lines when the command stops following the run."""
        if not self._seen_all.is_set():
            with self._start_timeout(), suppress(GraftError, OSError):
                await self._read(follow=False)

    def _start_timeout(self) -> trio.CancelScope:
        """Start the timeout for the final lines. A slow reader extends it."""
        self._timeout = trio.CancelScope(deadline=trio.current_time() + DRAIN_SECONDS)
        return self._timeout

    async def _until_writable(self) -> None:
        """Wait until standard output and standard error are writable."""
        while not (is_writable(sys.stderr) and is_writable(sys.stdout)):  # noqa: ASYNC110 - may be regular files
            await trio.sleep(POLL_SECONDS)
            self._timeout.deadline = trio.current_time() + DRAIN_SECONDS

    async def _read(self, *, follow: bool) -> None:
        send, receive = trio.open_memory_channel[LogLine](BATCH)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._show_batches, receive)
            counts: dict[str, int] = {}
            async with send, aclosing(self._engine.logs(self._run_id, follow=follow)) as lines:
                async for line in lines:
                    if is_restart_marker(line):
                        continue
                    number = counts[line.path] = counts.get(line.path, 0) + 1
                    if number > self._shown.get(line.path, 0):
                        await send.send(line)

    async def _show_batches(self, receive: trio.MemoryReceiveChannel[LogLine]) -> None:
        """Show available lines in batches, because each write redraws the live tree."""
        async for line in receive:
            await self._until_writable()
            self._timeout.deadline = trio.current_time() + DRAIN_SECONDS
            batch, size = [line], len(line.text)
            while size < BATCH_CHARACTERS:
                try:
                    batch.append(receive.receive_nowait())
                except trio.WouldBlock, trio.EndOfChannel:
                    break
                size += len(batch[-1].text)
            for entry in batch:
                self._shown[entry.path] = self._shown.get(entry.path, 0) + 1
            if visible := [entry for entry in batch if entry.time >= self._since]:
                await self._show(visible)


class GroupedStepOutput(StepOutput):
    def __init__(self, engine: Service, run_id: str, since: int | None, show: ShowGroup) -> None:
        super().__init__(engine, run_id, since, _show_none)
        self._show_group = show
        self._finished, self._to_show = trio.open_memory_channel[str](math.inf)  # bounded by the steps of the run
        self._reported: set[str] = set()

    def handle_event(self, event: EventView) -> None:
        if event.path and event.what in FINAL:
            self._finished.send_nowait(event.path)

    async def follow(self) -> None:
        async for path in self._to_show:
            await self._group(path)

    async def wait(self) -> None:
        """Do nothing, because `finish` shows the remaining groups."""

    async def finish(self, view: RunView) -> None:
        with trio.move_on_after(DRAIN_SECONDS):
            for step in walk_steps(view.steps):
                if step.attempt and step.path not in self._reported:
                    await self._group(step.path)

    async def _group(self, path: str) -> None:
        last, total = await last_lines(self._engine, self._run_id, path, GROUP_LINES, since=self._since)
        self._reported.add(path)
        if last:
            self._show_group(path, last, total - len(last))


async def _show_none(lines: list[LogLine]) -> None:
    """Discard streamed lines."""


def print_group(name: str, lines: list[LogLine], omitted: int) -> None:
    """Print a step's lines as a collapsible group."""
    head = [f"… {omitted} earlier lines omitted; see `graft logs`"] if omitted else []
    for text in group(name, [*head, *(line.text for line in lines)]):
        note(text)
