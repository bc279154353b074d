"""Following a local or remote run: progress display, Ctrl-C handling and idle detection."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, aclosing, contextmanager, nullcontext, suppress
from operator import methodcaller
from typing import IO, Any, cast

import trio

from graft.api import exit_codes
from graft.api.json_records import event_record, exit_code, log_record, walk_steps
from graft.api.logs import LogLine
from graft.api.operations import Cancel
from graft.api.protocol import Service
from graft.api.runs import EventView, RunSummary, RunView, StepProgress
from graft.cli.options.verbosity import ALL, Verbosity
from graft.cli.other_runs import OtherRuns
from graft.cli.render import styles
from graft.cli.render.board import Board, Line
from graft.cli.render.nonblocking import NonblockingTerminal
from graft.cli.render.plain import PlainLines
from graft.cli.render.step_output import GroupedStepOutput, OutputQueue, StepOutput, is_writable, print_group
from graft.cli.render.styles import Span
from graft.cli.render.terminal import (
    Paint,
    is_terminal,
    note,
    out_values,
    silence_broken_pipes,
    supports_unicode,
    to_json,
)
from graft.engine.driver.state.reason_formatting import display_reason
from graft.errors import GraftError, RunConflict
from graft.plan.placement import external_executors
from graft.platform.wall_clock import now_ms
from graft.reasons import parse_reason
from graft.statuses import FINAL, MANUAL
from graft.use_cases.connections.interrupts import Interrupts

FRAME_SECONDS = 0.1
PROGRESS_SECONDS = 0.5  # poll interval for step progress
QUEUED_SECONDS = 1.0  # poll interval for the reason why steps are queued
OUTAGE_SECONDS = 2.0  # shortest poll interval for unreachable executors
OUTAGE_POLL_SHARE = 0.02  # of the CPU time, at most, since reading a large run is slow
LOG_BATCH_SIZE = 200  # log lines per write above the live tree
DEFAULT = Verbosity()
IDLE_SECONDS = 0.1  # inactivity after which the run counts as blocked
RECHECK_SECONDS = 2.0  # until a run that only seemed blocked is read again


class Screen:
    """A progress display. This base discards everything, and is used once the output stream has failed."""

    def event(self, event: EventView, line: Line) -> None: ...

    def progress(self, update: StepProgress) -> None:
        """Show a progress update, which has already been applied to the board."""

    def lines(self, lines: list[LogLine]) -> None:
        """Show step output."""

    def draw(self) -> None:
        """Refresh the display. Called several times per second."""

    def notify(self, spans: list[Span]) -> None:
        """Show a message. An empty one clears the last, where possible."""

    def finish(self) -> None:
        """Flush pending output before something else is printed."""


class JsonScreen(Screen):
    def __init__(self, run_id: str, event_count: int) -> None:
        self._run_id = run_id
        self._event_count = event_count
        self._queue = OutputQueue(sys.stdout, out_values)

    def event(self, event: EventView, line: Line) -> None:
        self._event_count += 1
        self._queue.add(to_json(event_record(event, self._event_count)))

    def lines(self, lines: list[LogLine]) -> None:
        for line in lines:
            self._queue.add(to_json({"type": "log"} | log_record(self._run_id, line)))

    def draw(self) -> None:
        self._queue.flush_nowait()

    def finish(self) -> None:
        self._queue.finish()

    def notify(self, spans: list[Span]) -> None:
        if spans:
            note("".join(text for text, _ in spans))


class PlainScreen(Screen):
    """A line-oriented display. In quiet mode it shows only messages and step output."""

    def __init__(self, board: Board, run_id: str, origin_ms: int, verbosity: Verbosity) -> None:
        self._paint = Paint.of(sys.stderr)
        self._board = board
        self._quiet = verbosity.quiet
        self._events = PlainLines(board, run_id, origin_ms, self._write, verbose=verbosity.verbose)
        self._queue = OutputQueue(sys.stderr, lambda lines: note("\n".join(lines)))

    def _write(self, spans: list[Span]) -> None:
        self._queue.add(styles.paint_line(spans, self._paint))

    def event(self, event: EventView, line: Line) -> None:
        if not self._quiet:
            self._events.event(event, line)

    def progress(self, update: StepProgress) -> None:
        self._events.progress(update)

    def lines(self, lines: list[LogLine]) -> None:
        for line in lines:
            self._write(format_log_line(self._board, line))

    def draw(self) -> None:
        self._queue.flush_nowait()

    def finish(self) -> None:
        self._queue.finish()

    def notify(self, spans: list[Span]) -> None:
        if spans:
            self._write(spans)


class LiveScreen(Screen):
    """The live tree, with messages below it and step output above it."""

    def __init__(self, board: Board, run_id: str, origin_ms: int, verbosity: Verbosity) -> None:
        from graft.cli.render.live import LiveTree

        self._board = board
        self._verbose = verbosity.verbose
        self._above: list[list[Span]] = []
        self._events = PlainLines(board, run_id, origin_ms, self._above.append, verbose=True)
        self._terminal = NonblockingTerminal(sys.stderr)
        color = Paint.of(sys.stderr).on
        unicode = supports_unicode(sys.stderr)
        self.tree = LiveTree(board, run_id, cast("IO[str]", self._terminal), color=color, unicode=unicode)

    @contextmanager
    def show(self) -> Iterator[None]:
        with self._terminal, self.tree:
            yield

    def event(self, event: EventView, line: Line) -> None:
        if self._verbose:
            self._events.event(event, line)

    def lines(self, lines: list[LogLine]) -> None:
        self._above += [format_log_line(self._board, line) for line in lines]

    def draw(self) -> None:
        while self._above and self._is_ready():
            self.tree.print_above(self._above[:LOG_BATCH_SIZE])
            del self._above[:LOG_BATCH_SIZE]
        if self._is_ready():
            self.tree.draw()

    def _is_ready(self) -> bool:
        return is_writable(sys.stderr) and self._terminal.drain()

    def notify(self, spans: list[Span]) -> None:
        self.tree.footer = spans
        self.draw()

    def finish(self) -> None:
        if self._above:
            self.tree.print_above(self._above)
            self._above.clear()
        self._terminal.drain(None)


def format_log_line(board: Board, line: LogLine) -> list[Span]:
    mark = [("graft: ", "dim")] if line.stream == "graft" else []
    return [(f"{board.name_of(line.path)} | ", "cyan"), *mark, (line.text, "")]


def choose_screen(
    board: Board, run_id: str, verbosity: Verbosity, *, as_json: bool, origin_ms: int, event_count: int = 0
) -> tuple[Screen, AbstractContextManager[Any]]:
    """Return a display suited to standard error, and its context manager.

    Times are shown relative to `origin_ms`, and JSON events are numbered from `event_count` + 1.
    """
    if as_json:
        return JsonScreen(run_id, event_count), nullcontext()
    if is_terminal(sys.stderr) and os.environ.get("TERM") != "dumb" and not verbosity.quiet:
        live = LiveScreen(board, run_id, origin_ms, verbosity)
        return live, live.show()
    return PlainScreen(board, run_id, origin_ms, verbosity), nullcontext()


async def follow(
    engine: Service,
    run: RunSummary,
    board: Board,
    after: int,
    interrupts: Interrupts,
    *,
    as_json: bool,
    wait: bool,
    show_finished: bool = False,
    verbosity: Verbosity = DEFAULT,
    printed_since: int | None = None,
    others: OtherRuns | None = None,
    only_watches: bool = False,
) -> tuple[RunView, int]:
    """Display a run until it finishes, blocks or is interrupted. Return its last state and the exit code.

    Events after `after` are applied to `board`, and step output is shown from `printed_since` (Unix milliseconds). With
    `wait`, timers do not count as blocking; steps that need a user always do. With `show_finished`, events are shown
    even if the run has already finished. The run is not blocked while any of the `others` may let it continue.
    With `only_watches`, Ctrl-C detaches from the run instead of cancelling it.
    """
    event_count = 0
    if as_json and after:  # JSON events are numbered from the start of the run, as in `graft events`.
        event_count = sum(event.seq <= after for event in await engine.events(run.run_id))
    origin_ms = now_ms() if after else run.started_at
    screen, shown = choose_screen(
        board, run.run_id, verbosity, as_json=as_json, origin_ms=origin_ms, event_count=event_count
    )
    in_groups = verbosity.logs == ALL and verbosity.in_groups and not as_json  # groups need every step's final event
    follower = _Follower(engine, run.run_id, board, screen, wait, brief=not (as_json or verbosity.verbose or in_groups))
    follower.others = others or follower.others
    if verbosity.logs == ALL:
        follower.stream_output(printed_since, in_groups=in_groups)
    interrupted = False
    with shown:
        if run.status not in FINAL or show_finished:
            interrupted = await follower.run(after, interrupts, only_watches=only_watches)
    final = await engine.get(run.run_id, brief=True)
    return final, exit_codes.INTERRUPTED if interrupted else exit_code(final)


def detached_text(engine: Service, run_id: str, flags: str = "", *, persistent: bool = True) -> str:
    """Return the message shown when the user stops following a run."""
    if engine.is_remote:
        return f"detached; the run continues without this command: `graft show {run_id}{flags}`"
    return f"stopped; continue with `graft resume {run_id}{flags}`" if persistent else "stopped"


def _outages(view: RunView) -> dict[str, str]:
    """Return a message for each unreachable executor, keyed by the part before its cause, which may vary."""
    outages = (parse_reason(step.reason).outage for step in walk_steps(view.steps) if step.status == "running")
    return {outage.heading: outage.text for outage in outages if outage is not None}


class _Follower:
    """The tasks that display one run, until one of two scopes is cancelled.

    `_done` means that the run has finished or is blocked, and the remaining step output is still printed. `_stop`
    means a second Ctrl-C, and skips that too. The first Ctrl-C only cancels the run, whose clean-up is then followed.
    """

    def __init__(
        self, engine: Service, run_id: str, board: Board, screen: Screen, wait: bool, *, brief: bool = False
    ) -> None:
        self._engine = engine
        self._run_id = run_id
        self._board = board
        self._screen = screen
        self._wait = wait
        self._brief = brief
        self._cancel_requested = trio.Event()
        self._stop = trio.CancelScope()
        self._done = trio.CancelScope()
        self._changed = False
        self._output: StepOutput | None = None
        self.others = OtherRuns(engine, wait=wait)
        self._notice = ""  # about the other runs

    def stream_output(self, since: int | None, *, in_groups: bool) -> None:
        async def lines(lines: list[LogLine]) -> None:
            for path in {line.path for line in lines}:  # output can arrive before the step's first event
                with suppress(GraftError):
                    await self._name_items(self._board.line(path.rpartition("[")[0]))
            self._show(lambda screen: screen.lines(lines))

        def group(path: str, lines: list[LogLine], left_out: int) -> None:
            self._show(lambda screen: screen.finish())
            self._show(lambda screen: print_group(self._board.name_of(path), lines, left_out))

        if in_groups:
            self._output = GroupedStepOutput(self._engine, self._run_id, since, group)
        else:
            self._output = StepOutput(self._engine, self._run_id, since, lines)

    async def run(self, after: int, interrupts: Interrupts, *, only_watches: bool) -> bool:
        """Follow the run, and return whether Ctrl-C stopped following it."""
        on_interrupt = self._stop.cancel if only_watches else self._cancel_requested.set
        # The listeners are called from a signal handler, where only `run_sync_soon` may touch Trio.
        later = trio.lowlevel.current_trio_token().run_sync_soon
        interrupts.listen(lambda: later(on_interrupt), lambda: later(self._stop.cancel))
        if interrupts.count:  # Ctrl-C came before the listeners were set.
            on_interrupt()
        if self._board.paused == MANUAL:
            self._report_paused()
        try:
            return await self._run(after)
        finally:
            self._show(lambda screen: screen.finish())

    async def _run(self, after: int) -> bool:
        with self._stop:
            with self._done:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._watch, after)
                    nursery.start_soon(self._cancel_on_request)
                    nursery.start_soon(self._refresh)
                    nursery.start_soon(self._poll_queued)
                    nursery.start_soon(self._poll_progress)
                    if external_executors(self._board.plan):
                        nursery.start_soon(self._poll_outages)
                    if self._output is not None:
                        nursery.start_soon(self._output.follow)
            if self._output is not None:
                await self._output.finish(await self._engine.get(self._run_id))
        return self._stop.cancelled_caught

    async def _watch(self, after: int) -> None:
        async with aclosing(self._engine.watch(self._run_id, after, brief=self._brief)) as events:
            async for event in events:
                await self._handle_event(event)
        if self._output is not None:
            await self._output.wait()
        self._done.cancel()

    async def _handle_event(self, event: EventView) -> None:
        self._changed = True
        self._report_others("")
        line = self._board.apply(event)
        await self._name_items(line)
        self._show(lambda screen: screen.event(event, line))
        if not event.path and event.what in ("paused", "resumed"):
            self._report_paused()
        if self._output is not None:
            self._output.handle_event(event)

    async def _name_items(self, line: Line | None) -> None:
        """Fetch the item names of every map at or above `line`."""
        while line is not None:
            if line.is_map and line.names is None:
                self._board.set_items(line, await self._engine.map_items(self._run_id, line.path))
            line = line.parent

    def _show(self, what: Callable[[Screen], None]) -> None:
        try:
            what(self._screen)
        except OSError:  # an output failure must not affect the run
            silence_broken_pipes()
            self._screen = Screen()

    def _notify(self, text: str) -> None:
        """Show a notice, or clear the last one with ""."""
        self._show(lambda screen: screen.notify([(text, "yellow")] if text else []))

    async def _cancel_on_request(self) -> None:
        await self._cancel_requested.wait()
        self._notify(
            "cancelling: stopping steps and running `finally` (press Ctrl-C again to exit now and resume later)"
        )
        with suppress(RunConflict):  # it has just finished
            await self._engine.submit(Cancel(self._run_id))

    async def _refresh(self) -> None:
        """Draw each frame, and stop following once the board has been idle and the service confirms a block."""
        idle_since: float | None = None
        is_active = False  # confirmed since the last event
        while True:
            self._show(lambda screen: screen.draw())
            await trio.sleep(FRAME_SECONDS)
            if self._changed or not self._seems_blocked():
                self._changed = False
                idle_since = None
                is_active = False
            elif idle_since is None:
                idle_since = trio.current_time()
            elif trio.current_time() - idle_since >= (RECHECK_SECONDS if is_active else IDLE_SECONDS):
                if await self._is_blocked():
                    self._done.cancel()
                elif is_active:
                    self._report_others(self.others.notice)
                idle_since = trio.current_time()
                is_active = True

    def _report_others(self, text: str) -> None:
        if text != self._notice and not self._cancel_requested.is_set():
            self._notice = text
            self._notify(text)

    def _report_paused(self) -> None:
        """Show or clear the notice for a paused run."""
        if self._board.paused == MANUAL and self._wait and not self._cancel_requested.is_set():
            self._notify(f"paused: running steps will finish, the rest wait for `graft unpause {self._run_id}`")
        elif not self._cancel_requested.is_set():
            self._notify("")

    async def _poll_progress(self) -> None:
        while True:
            await trio.sleep(PROGRESS_SECONDS)
            if self._board.heartbeating:
                with suppress(GraftError):  # the event stream reports a lost connection
                    for update in await self._engine.progress(self._run_id):
                        if self._board.set_progress(update) is not None:
                            self._show(methodcaller("progress", update))

    async def _poll_queued(self) -> None:
        """Report what queued steps are waiting for while nothing is running."""
        reported = ""
        while not self._cancel_requested.is_set():
            await trio.sleep(QUEUED_SECONDS)
            counts = self._board.counts
            is_stuck = self._board.queued and counts["running"] == self._board.functions and not self._board.paused
            reason = await self._queue_reason() if is_stuck or self._board.root.status == "queued" else ""
            if reason != reported and not self._cancel_requested.is_set():
                reported = reason
                self._notify(reason)

    async def _poll_outages(self) -> None:
        """Report each outage of an executor once, however many steps wait for it."""
        reported: set[str] = set()
        elapsed = 0.0
        while True:
            await trio.sleep(max(OUTAGE_SECONDS, elapsed / OUTAGE_POLL_SHARE))
            with suppress(GraftError):  # the event stream reports a lost connection
                started = time.process_time()
                is_running = self._board.counts["running"]
                outages = _outages(await self._engine.get(self._run_id, brief=True)) if is_running else {}
                elapsed = time.process_time() - started
                if self._cancel_requested.is_set():
                    return
                if outages.keys() != reported:
                    reported = set(outages)
                    self._notify("; ".join(outages.values()))

    async def _queue_reason(self) -> str:
        """Return why the run or its first queued step is queued, or "" if nothing is queued any more."""
        view = await self._engine.get(self._run_id, brief=True)
        if view.waiting is not None and await self._is_blocked():
            self._done.cancel()  # blocked until a user intervenes
        if view.status == "queued":
            return f"{view.run_id} {display_reason(view.reason)}"
        queued = [step for step in walk_steps(view.steps) if step.status == "queued" and step.reason]
        more = f" (and {len(queued) - 1} more)" if len(queued) > 1 else ""
        return f"{queued[0].path}{more} is queued: {display_reason(queued[0].reason)}" if queued else ""

    def _seems_blocked(self) -> bool:
        board = self._board
        return board.root.status not in FINAL and board.is_idle(timers_count=self._wait, functions_count=False)

    async def _is_blocked(self) -> bool:
        """Confirm against the current state that the run is blocked, since events may lag."""
        view = await self._engine.get(self._run_id, brief=True)
        return await self.others.is_blocked(view, self._notify)
